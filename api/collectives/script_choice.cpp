// comm/compress/auto/group_choice.h, for python/lockstep/_base/auto_compression.py.
#include <cstdint>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>

#include "api/collectives/script_object.h"
#include "comm/compress/auto/group_choice.h"
#include "comm/compress/trial.h"

namespace lockstep::api {
namespace {

/// "cpu_values" counts the values that the CPU encodes. The time of int4, measured once, serves for all
/// levels, because that of the normalised format hardly depends on its bits.
comm::LevelCost level_in(const nlohmann::json& given) {
  static double seconds_per_value = 0;
  const double values = given.at("cpu_values");
  if (values > 0 && seconds_per_value == 0)
    seconds_per_value = comm::compressor_cost("int4", 2).seconds_per_value;
  return {given.at("share"), values * seconds_per_value, given.at("overlaps")};
}

comm::OwnTimes times_in(const nlohmann::json& given) {
  comm::OwnTimes times;
  if (given.contains("step_s"))
    times.step = {given.at("step_s"), given.at("wait_s"), given.at("hidden_s"), given.at("last_share")};
  if (given.contains("bulk_s")) times.probe = {given.at("latency_s"), given.at("bulk_s"), given.at("half_s")};
  return times;
}

/// Returns what this process knows of a link.
std::shared_ptr<comm::SharedProbes> probes_of(const std::string& link) {
  static std::map<std::string, std::weak_ptr<comm::SharedProbes>> known;  // the GIL guards it
  std::erase_if(known, [](const auto& each) { return each.second.expired(); });
  std::shared_ptr<comm::SharedProbes> probes = known[link].lock();
  if (probes == nullptr) known[link] = probes = std::make_shared<comm::SharedProbes>();
  return probes;
}

/// Returns the address and the number of the floats that Python has to sum.
nlohmann::json to_sum(std::span<float> values) {
  return {reinterpret_cast<std::uintptr_t>(values.data()), values.size()};
}

}  // namespace

class ScriptChoice {
 public:
  explicit ScriptChoice(const nlohmann::json& asked)
      : choice_(asked.at("rank"), asked.at("ranks"), asked.at("delay")) {}

  /// Each reply has the call's "result", and the state after it.
  nlohmann::json answer(std::string_view call, const nlohmann::json& asked) {
    const nlohmann::json result = execute(call, asked);
    return {{"result", result},
            {"duty", static_cast<int>(choice_.duty())},
            {"level", choice_.level()},
            {"parts", choice_.parts()},
            {"is_settled", choice_.is_settled()},
            {"needs_costs", choice_.needs_costs()},
            {"notes", choice_.take_notes()}};
  }

 private:
  nlohmann::json execute(std::string_view call, const nlohmann::json& asked) {
    if (call == "report") return report(asked);
    if (call == "decide") return decide(asked);
    if (call == "apply") return choice_.apply();
    if (call == "digest") {
      const std::optional<std::size_t> used = choice_.digest();
      return used ? nlohmann::json(*used) : nlohmann::json();
    }
    if (call == "announce")
      return to_sum(choice_.announce(
          {asked.at("level"), asked.at("probe_share"), asked.at("steps"), asked.at("is_steady")}));
    if (asked.contains("link")) choice_.use_link(probes_of(asked.at("link")));
    if (call == "end_step")
      choice_.end_step({asked.at("is_typical"), asked.at("is_whole"), asked.at("bytes"),
                        asked.value("share", 0.0), asked.value("is_largest", false)});
    else if (call == "follow")
      choice_.follow(asked.at("level"));
    else if (call == "flush")
      choice_.flush();
    else
      throw unknown_call(call);
    return {};
  }

  nlohmann::json report(const nlohmann::json& asked) {
    std::vector<comm::OwnTimes> times;
    for (const nlohmann::json& each : asked.at("times")) times.push_back(times_in(each));
    return to_sum(choice_.report(times, asked.at("is_off")));
  }

  nlohmann::json decide(const nlohmann::json& asked) {
    std::vector<comm::LevelCost> levels;
    for (const nlohmann::json& each : asked.at("levels")) levels.push_back(level_in(each));
    const comm::Announcement decided = choice_.decide(levels);
    return {decided.level, decided.probe_share, decided.steps, decided.is_steady};
  }

  comm::GroupChoice choice_;
};

}  // namespace lockstep::api

extern "C" int lockstep_private_ask_choice(lockstep::api::ScriptChoice** choice, const char* call,
                                           const char* request, const char** reply) {
  return lockstep::api::ask_object(choice, call, request, reply);
}
