// comm/ledger/run_traffic.h for python/lockstep/_run/calls/totals.py. Any threads may call these functions at
// the same time.
#include <cstdint>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "api/collectives/script_object.h"
#include "comm/ledger/run_traffic.h"

namespace lockstep::api {

class ScriptTotals {
 public:
  /// `earlier` is empty, or the "fields" of the previous launch.
  explicit ScriptTotals(const nlohmann::json& earlier) : traffic_(totals_in(earlier)) {}

  [[nodiscard]] comm::RunTraffic& traffic() { return traffic_; }

  nlohmann::json answer(std::string_view call, const nlohmann::json& asked) {
    if (call == "text") return traffic_.totals().text();
    if (call == "steady_text") return traffic_.totals().steady_text();
    if (call == "fields") return fields_of(traffic_.totals());
    if (call == "end_step")
      traffic_.end_step(asked.at("level"));
    else if (call == "set_duration")
      traffic_.set_duration(asked.at("step"), asked.at("seconds"));
    else if (call == "set_waits")
      set_waits(asked.at("first_step"), asked.at("seconds"));
    else
      throw unknown_call(call);
    return nullptr;
  }

 private:
  void set_waits(std::int64_t step, const std::vector<double>& waits_s) {
    for (const double seconds : waits_s) traffic_.set_wait(step++, seconds);
  }

  static comm::TrafficTotals totals_in(const nlohmann::json& fields) {
    comm::TrafficTotals totals{.exact_bytes = fields.value("exact_bytes", 0.0),
                               .sent_bytes = fields.value("sent_bytes", 0.0),
                               .steady_steps = fields.value("steady_steps", std::int64_t{0}),
                               .steady_share = fields.value("steady_share", 1.0),
                               .steady_level = fields.value("steady_level", "the compressor")};
    if (fields.contains("saved_s")) {
      totals.saved_s = fields.at("saved_s").get<double>();
      totals.s_per_byte = fields.at("s_per_byte").get<double>();
    }
    return totals;
  }

  static nlohmann::json fields_of(const comm::TrafficTotals& totals) {
    nlohmann::json fields{{"exact_bytes", static_cast<std::int64_t>(totals.exact_bytes)},
                          {"sent_bytes", static_cast<std::int64_t>(totals.sent_bytes)},
                          {"steady_steps", totals.steady_steps},
                          {"steady_share", totals.steady_share},
                          {"steady_level", totals.steady_level}};
    if (totals.saved_s && totals.s_per_byte) {
      fields["saved_s"] = *totals.saved_s;
      fields["s_per_byte"] = *totals.s_per_byte;
    }
    return fields;
  }

  comm::RunTraffic traffic_;
};

}  // namespace lockstep::api

extern "C" int lockstep_private_ask_totals(lockstep::api::ScriptTotals** object, const char* call,
                                           const char* request, const char** reply) {
  return lockstep::api::ask_object(object, call, request, reply);
}

/// Every collective calls it, so it avoids JSON.
extern "C" void lockstep_private_add_to_totals(lockstep::api::ScriptTotals* object, double exact_bytes,
                                               double sent_bytes) {
  object->traffic().add(exact_bytes, sent_bytes);
}
