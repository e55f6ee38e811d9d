// The memory monitor of a script (python/lockstep/_run/supervision/usage.py), and the explanations of
// exhausted resources (python/lockstep/_base/exhaustion.py). A returned text is valid until the thread's next
// call.
#include <unistd.h>

#include <algorithm>
#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "api/call.h"
#include "core/device/memory_report.h"
#include "job/files/disk_space.h"
#include "job/usage/usage_monitor.h"

namespace lockstep::api {
namespace {

using UsageJson = trainer::JsonFields::Json;

class ScriptUsage {
 public:
  ScriptUsage(comm::World& world, const char* directory, double memory_gib, bool may_stop)
      : control_(world.transport(kNoDeadline_s)),
        monitor_(control_, {memory_gib, may_stop, [this](const std::string& text) {
                              const std::lock_guard lock(mutex_);
                              warnings_.push_back(text);
                            }}) {
    monitor_.record_in(directory, control_);
  }

  /// Applies a request from Python to the monitor, and returns the reply. Collective if the request has the
  /// key "gpu" or "end".
  UsageJson update(const UsageJson& request) {
    monitor_.set_progress(request.at("step"), request.at("saves"));
    if (request.contains("gpu")) monitor_.share_gpu(request.at("gpu"), control_);
    UsageJson reply{{"stop", monitor_.wants_stop()}};
    if (const std::string reason = request.value("end", ""); request.contains("end"))
      reply["lines"] = monitor_.finish(control_, {.is_done = reason.empty()}, reason);
    const std::string disk =
        request.contains("saved") ? disk_.after_save(request.at("saved"), request.at("saved_bytes")) : "";
    const std::lock_guard lock(mutex_);
    if (!disk.empty()) warnings_.push_back(disk);
    reply["warnings"] = std::exchange(warnings_, {});
    return reply;
  }

 private:
  /// The supervisor reports a rank that does not answer.
  static constexpr double kNoDeadline_s = 365.0 * 24 * 3600;

  comm::Control control_;
  trainer::DiskForecast disk_;
  std::mutex mutex_;
  std::vector<std::string> warnings_;
  trainer::UsageMonitor monitor_;
};

const char* kept_text(std::string text) {
  thread_local std::string kept;
  kept = std::move(text);
  return kept.c_str();
}

std::string gpu_explanation(const UsageJson& facts) {
  return gpu_shortage_text({DeviceKind::cuda, facts.at("device")}, {.total = facts.at("total"),
                                                                    .free = facts.at("free"),
                                                                    .requested = facts.at("requested"),
                                                                    .of_torch = facts.at("of_torch"),
                                                                    .in_optimizer = facts.at("in_optimizer"),
                                                                    .unusable = facts.at("unusable"),
                                                                    .leaked = facts.at("leaked"),
                                                                    .is_script = facts.at("is_script")});
}

}  // namespace
}  // namespace lockstep::api

/// Collective.
extern "C" int lockstep_private_open_usage(const lockstep_context* context, const char* directory,
                                           double memory_gib, int may_stop, void** usage) {
  using namespace lockstep;
  return api::guarded([&] {
    *usage =
        std::make_unique<api::ScriptUsage>(*context->world, directory, memory_gib, may_stop != 0).release();
  });
}

/// Passes a request to the monitor `usage`. `request` and `reply` are JSON objects. A request with the key
/// "end" frees the monitor.
extern "C" int lockstep_private_update_usage(void* usage, const char* request, const char** reply) {
  using namespace lockstep;
  return api::guarded([&] {
    const api::UsageJson asked = api::UsageJson::parse(request);
    auto* const own = static_cast<api::ScriptUsage*>(usage);
    *reply =
        api::kept_text(own->update(asked).dump(-1, ' ', false, api::UsageJson::error_handler_t::replace));
    if (asked.contains("end")) const std::unique_ptr<api::ScriptUsage> freed(own);
  });
}

/// Sets `bytes` to what this node may still allocate under the job's limit, if it has `ranks` processes like
/// this one.
extern "C" int lockstep_private_free_memory(std::int64_t declared_bytes, int ranks, std::int64_t* bytes) {
  using namespace lockstep;
  return api::guarded([&] {
    const trainer::MemorySample now = trainer::NodeSampler({{getpid(), 0}}, declared_bytes, "").sample(0);
    *bytes = now.limit - std::max(now.used, ranks * (now.ranks + now.workers));
  });
}

/// Sets `text` to an explanation of a full disk, a killed worker or a full GPU. `facts` is a JSON object with
/// the key "path", "worker" or "device". The text is empty if the resource is not known to be exhausted.
extern "C" int lockstep_private_explain(const char* facts, const char** text) {
  using namespace lockstep;
  return api::guarded([&] {
    const api::UsageJson given = api::UsageJson::parse(facts);
    *text =
        api::kept_text(given.contains("path") ? trainer::full_disk_text(given.at("path"), given.at("errno"))
                       : given.contains("worker") ? trainer::explain_killed_worker(given.at("worker"))
                                                  : api::gpu_explanation(given));
  });
}
