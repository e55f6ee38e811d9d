// The diagnosis of a script, for python/lockstep/_run/timing/monitor.py.
#include <chrono>
#include <cstdint>
#include <memory>
#include <span>
#include <string>

#include "api/call.h"
#include "core/system/launcher.h"
#include "core/system/output.h"
#include "job/bottleneck/monitor.h"
#include "job/files/run_file_names.h"
#include "job/report/json_fields.h"

namespace lockstep::api {
namespace {

using Json = trainer::JsonFields::Json;

class ScriptMonitor {
 public:
  ScriptMonitor(comm::World& world, const char* directory)
      : directory_(directory), control_(world.transport(kNoDeadline_s)), monitor_(control_, world.host()) {}

  /// Throws only if the ranks cannot communicate.
  Json update(std::span<const trainer::StepTimes> steps, const Json& request) {
    for (const trainer::StepTimes& step : steps) monitor_.add(step);
    monitor_.exchange({.threads = request.value("threads", 1),
                       .workers = request.value("workers", 0),
                       .failed = request.value("failed", false)},
                      request.value("uuid", ""), trainer::read_observed_code(request.at("code").dump()));
    try {
      return control_.rank() == 0 ? report(request) : Json::object();
    } catch (const std::exception& error) {  // the training does not depend on it
      return {{"error", error.what()}};
    }
  }

 private:
  /// The supervisor reports a rank that does not answer.
  static constexpr double kNoDeadline_s = 365.0 * 24 * 3600;

  Json report(const Json& request) {
    const trainer::JobFacts facts = facts_in(request);
    trainer::LiveStatus status = status_in(request);
    monitor_.describe(status, facts);
    if (const Json samples = request.at("status").value("samples_per_step", Json()); samples.is_number())
      status.samples_per_s = 1e3 * samples.get<double>() / status.step_ms;
    Json reply = Json::object();
    if (request.value("last", false))
      reply = conclude(status, facts);
    else if (!request.at("is_settling") && !monitor_.announce(status.verdict).empty())
      reply["lines"] = lines_of(status.verdict);
    write(status, request.at("status").at("earlier_steps"));  // a full disk must not end the training
    return reply;
  }

  /// Returns the fields of VerdictLines in python/lockstep/_run/timing/verdict_lines.py.
  static Json lines_of(const trainer::Verdict& verdict) {
    trainer::Verdict finding = verdict;
    finding.remedy.clear();
    return {{"cause", verdict.cause},
            {"gain", verdict.gain},
            {"text", verdict.text},
            {"remedy", verdict.remedy},
            {"without_remedy", trainer::verdict_line(finding)},
            {"whole", trainer::verdict_line(verdict)}};
  }

  /// Replaces status.json, which for a script has one more field than write_status() writes. Returns false
  /// if it cannot.
  bool write(const trainer::LiveStatus& status, std::int64_t earlier_steps) {
    Json fields = trainer::JsonFields::write(status);
    fields["earlier_steps"] = earlier_steps;
    const std::string text = fields.dump(-1, ' ', false, Json::error_handler_t::replace) + "\n";
    return !replace_file(directory_ + "/" + trainer::kStatusFile, text);
  }

  static trainer::JobFacts facts_in(const Json& request) {
    return {.gpu = request.value("gpu", false),
            .knows_data = request.at("knows_data"),
            .knows_forward = request.at("knows_forward"),
            .knows_backward = request.at("knows_backward"),
            .knows_wait = request.at("knows_wait"),
            .parameters = request.value("parameters", 0.0),
            .tensors = request.value("tensors", 0.0),
            .gradient_values = request.value("gradient_values", 0.0),
            .reductions_per_step = request.value("reductions_per_step", 1),
            .own_collectives = request.value("own_collectives", false),
            .sending_less = request.value("sending_less", ""),
            .traffic = request.value("traffic", ""),
            .can_accumulate = request.value("can_accumulate", true),
            .is_attached = request.at("is_attached"),
            .selects_compressor = request.at("selects_compressor"),
            .slurm_cpus = read_slurm_job() ? reserved_cores() : 0};
  }

  trainer::LiveStatus status_in(const Json& request) {
    trainer::LiveStatus status;
    trainer::JsonFields::read(request.at("status"), status);
    status.updated_s =
        std::chrono::duration<double>(std::chrono::system_clock::now().time_since_epoch()).count();
    for (const auto& [step, loss] : status.loss_history) losses_.add(step, loss);  // the new ones
    status.loss_history = losses_.points();
    return status;
  }

  /// The fields of summary.json, and the lines for the log.
  Json conclude(trainer::LiveStatus& status, const trainer::JobFacts& facts) {
    const trainer::RunDiagnosis diagnosis = monitor_.conclude(facts);
    status.verdict = diagnosis.verdict;
    return {{"phases_ms", trainer::JsonFields::write(diagnosis.phases_ms)},
            {"exposed_comm_ms", diagnosis.exposed_comm_ms},
            {"latecomers", trainer::JsonFields::write(diagnosis.stragglers)},
            {"verdict", trainer::JsonFields::write(diagnosis.verdict)},
            {"lines", status.step > 0 ? lines_of(diagnosis.verdict) : Json()}};
  }

  std::string directory_;
  comm::Control control_;
  trainer::Monitor monitor_;
  trainer::LossHistory losses_;
};

}  // namespace
}  // namespace lockstep::api

/// Collective.
extern "C" int lockstep_private_open_monitor(const lockstep_context* context, const char* directory,
                                             void** monitor) {
  using namespace lockstep;
  return api::guarded(
      [&] { *monitor = std::make_unique<api::ScriptMonitor>(*context->world, directory).release(); });
}

/// Collective. `steps` holds `count` StepTimes. `request` and `reply` are JSON objects; the reply is valid
/// until this thread's next call. A request with "last" frees the monitor.
extern "C" int lockstep_private_update_monitor(void* monitor, const void* steps, std::int64_t count,
                                               const char* request, const char** reply) {
  using namespace lockstep;
  static_assert(sizeof(trainer::StepTimes) == (trainer::kActivities + 2) * sizeof(float));
  return api::guarded([&] {
    thread_local std::string text;
    const api::Json asked = api::Json::parse(request);
    auto* const own = static_cast<api::ScriptMonitor*>(monitor);
    text =
        own->update({static_cast<const trainer::StepTimes*>(steps), static_cast<std::size_t>(count)}, asked)
            .dump(-1, ' ', false, api::Json::error_handler_t::replace);
    *reply = text.c_str();
    if (asked.value("last", false)) const std::unique_ptr<api::ScriptMonitor> freed(own);
  });
}
