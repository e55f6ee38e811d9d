// What the Python package asks about the settings of its communication. Each reply is JSON, and is valid
// until this thread's next call.
#include <nlohmann/json.hpp>

#include "api/call.h"
#include "api/collectives/communicator.h"
#include "cli/loop_rule.h"
#include "cli/run_settings.h"
#include "comm/compress/own.h"
#include "comm/traffic_log.h"
#include "launch/script/loop_settings.h"

namespace lockstep::api {
namespace {

void reply_with(const nlohmann::json& answer, const char** json) {
  require_argument(static_cast<const void*>(json), "json");
  thread_local std::string text;
  text = answer.dump();
  *json = text.c_str();
}

}  // namespace
}  // namespace lockstep::api

using namespace lockstep;
using namespace lockstep::api;

/// For `lockstep run`. Returns a JSON object of the `settings` that no communicator has used, each with the
/// note to print, or with "" if none is due.
extern "C" int lockstep_private_unused_settings(const char* const* settings, const char** json) {
  return guarded([&] {
    const Config config = process_config(settings);
    for (const UnusedSetting& each : config.unused()) {
      if (each.is_certain || each.key.starts_with("compress.")) continue;
      std::string reason = "Lockstep executes no collective of this script to which it applies; ";
      reason += each.key == "allreduce.name" ? "Gloo ignores it, and NCCL offers only ring and tree"
                                             : "NCCL and Gloo ignore it";
      if (each.key.starts_with("exchange."))
        reason = "it applies only to Lockstep's own gradient exchange, which this script does not use";
      config.used_if(false, reason).mark_used(each.key);
    }
    nlohmann::json notes = nlohmann::json::object();
    for (const UnusedSetting& each : config.unused())
      notes[each.key] = !each.is_default && is_new_note(each.note()) ? each.note() : "";
    reply_with(notes, json);
  });
}

/// For the Python package. Checks the `settings` of a training loop, and returns a JSON object with the
/// "settings" without presets, their "rule" and "compression", and the notes on "unused" settings of rules.
extern "C" int lockstep_private_loop_rule(const char* const* settings, int ranks, int resumed,
                                          const char** json) {
  return guarded([&] {
    std::vector<std::string> overrides;
    for (; *settings != nullptr; ++settings) overrides.emplace_back(*settings);
    const Config config = launch::with_python_settings(cli::default_loop_config(), overrides);
    nlohmann::json answer{{"settings", launch::without_presets(cli::default_loop_config(), overrides)},
                          {"rule", cli::loop_rule(config, ranks, resumed != 0)},
                          {"compression", launch::compression_plan(config)},
                          {"unused", nlohmann::json::object()}};
    for (const UnusedSetting& each : config.unused())
      if (each.key.starts_with("sync.") && !each.is_default) answer["unused"][each.key] = each.note();
    reply_with(answer, json);
  });
}

/// For a rank that attaches. Checks the value of the variable LOCKSTEP, and returns fields of its Options.
extern "C" int lockstep_private_attached_settings(const char* text, const char** json) {
  return guarded([&] { reply_with(cli::attached_settings(text), json); });
}

/// For the Python package: see comm/compress/own.h and comm/traffic_log.h.
extern "C" void lockstep_private_serve_compressor(comm::CompressorServer server) {
  comm::set_compressor_server(server);
}

extern "C" std::int64_t lockstep_private_host_bytes() { return comm::process_traffic().host_bytes; }

extern "C" void lockstep_private_log_traffic(int rank, std::int64_t bytes) {
  comm::log_step_traffic(rank, bytes);
}

extern "C" void lockstep_private_log_cycle(int steps) { comm::log_traffic_cycle(steps); }
