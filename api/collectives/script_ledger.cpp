// comm/ledger for python/lockstep/_run/calls/ledger.py. The calls of every collective and every step avoid
// JSON. Any threads may call these functions at the same time.
#include <cstdint>
#include <nlohmann/json.hpp>

#include "api/collectives/script_object.h"
#include "comm/ledger/traffic_ledger.h"

namespace lockstep::api {

class ScriptLedger {
 public:
  explicit ScriptLedger(const nlohmann::json& /*asked*/) {}

  [[nodiscard]] comm::TrafficLedger& ledger() { return ledger_; }

  nlohmann::json answer(std::string_view call, const nlohmann::json& asked) {
    if (call == "recurring_entries") return ledger_.recurring_entries();
    if (call == "has_reported") return ledger_.has_reported();
    if (call == "set_owner") {
      ledger_.set_owner(asked.at("source"), asked.at("owner"));
      return nullptr;
    }

    // The other calls bring the current shares of the entries, as pairs.
    for (const auto& each : asked.at("shares")) ledger_.set_share(each.at(0), each.at(1));
    if (call == "news") return ledger_.news(asked.at("label").get<std::string>());
    const comm::StepTraffic traffic = ledger_.traffic();
    if (call == "by_kind") return traffic.by_kind();
    if (call == "is_only") return traffic.is_only(asked.at("source").get<std::string>());
    if (call == "share") return traffic.share();
    if (call == "text") return traffic.text();
    if (call == "largest") return largest_of(traffic);
    if (call != "sources") throw unknown_call(call);
    nlohmann::json rows = nlohmann::json::array();
    for (const comm::SourceTraffic& each : traffic.sources())
      rows.push_back({each.kind, each.source, each.exact_bytes, each.sent_bytes});
    return rows;
  }

 private:
  static nlohmann::json largest_of(const comm::StepTraffic& traffic) {
    const auto kinds = traffic.by_kind();
    if (kinds.empty() || traffic.sent_bytes() <= 0) return nullptr;
    const auto& [kind, bytes] = kinds.front();
    const comm::SourceTraffic& source = traffic.largest_of(kind);
    return {source.name(), bytes / traffic.sent_bytes(), source.source};
  }

  comm::TrafficLedger ledger_;
};

}  // namespace lockstep::api

using namespace lockstep;
using namespace lockstep::api;

extern "C" int lockstep_private_ask_ledger(ScriptLedger** object, const char* call, const char* request,
                                           const char** reply) {
  return ask_object(object, call, request, reply);
}

/// Returns the entry, or a failure's status with a minus sign. The texts are UTF-8.
extern "C" std::int64_t lockstep_private_add_entry(ScriptLedger* object, const char* kind, const char* source,
                                                   double exact_bytes, double counted_bytes) {
  std::int64_t entry = 0;
  const int status = guarded(
      [&] { entry = object->ledger().add(kind, source, {.exact = exact_bytes, .counted = counted_bytes}); });
  return status == 0 ? entry : -status;
}

extern "C" void lockstep_private_add_counted(ScriptLedger* object, std::int64_t entry, double bytes) {
  object->ledger().add_counted(entry, bytes);
}

/// Points `*dropped` to the dropped entries, which are valid until this thread's next call. Returns their
/// number, or a failure's status with a minus sign.
extern "C" std::int64_t lockstep_private_end_ledger_step(ScriptLedger* object, bool is_counted,
                                                         const std::int64_t** dropped) {
  using Step = comm::TrafficLedger::Step;
  thread_local std::vector<std::int64_t> entries;
  const int status =
      guarded([&] { entries = object->ledger().end_step(is_counted ? Step::counted : Step::not_counted); });
  *dropped = entries.data();
  return status == 0 ? std::ssize(entries) : -status;
}
