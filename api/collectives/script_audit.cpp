// comm/compress/audit for python/lockstep/_base/audit. Only the call of every step avoids JSON.
#include <cstdint>
#include <nlohmann/json.hpp>

#include "api/collectives/script_object.h"
#include "comm/compress/audit/advice.h"
#include "comm/compress/audit/audit.h"
#include "comm/compress/audit/limits.h"
#include "comm/compress/auto/auto_choice.h"

namespace lockstep::api {
namespace {

namespace audit = comm::audit;

/// Reads rows of a name, a compressor, and the fields of Python's Share.
std::vector<audit::Share> shares_in(const nlohmann::json& rows) {
  std::vector<audit::Share> shares;
  for (const auto& row : rows)
    shares.push_back({row.at(0), row.at(1), row.at(2), row.at(3), row.at(4), row.at(5), row.at(6)});
  return shares;
}

audit::AuditedTensor audited_tensor_in(const nlohmann::json& given) {
  audit::AuditedTensor tensor{.name = given.at("name"),
                              .compressor = given.at("compressor"),
                              .tolerance = {.cosine = given.at("cosine")},
                              .has_running_rms = given.at("has_running_rms")};
  if (!given.at("bound").is_null()) tensor.tolerance.error = given.at("bound").get<double>();
  return tensor;
}

nlohmann::json compressors_of_levels(const audit::TensorLevels& levels) {
  nlohmann::json compressors = nlohmann::json::object();
  for (const auto& [name, level] : levels) compressors[name] = comm::kAutoLevels.at(level);
  return compressors;
}

}  // namespace

/// What Python reads in every step. audit.py has the same fields.
struct AuditStatus {
  std::int64_t steps, evaluated, filled_step, window, seed;
  bool is_due, is_typical, has_ripe_audit, any_flag;
};

/// Keeps Python's AuditStatus up to date, which must outlive all calls but "close".
class ScriptAudit {
 public:
  explicit ScriptAudit(const nlohmann::json& asked)
      : audit_({.ranks = asked.at("ranks"), .is_sharded = asked.at("is_sharded")}) {}

  void publish_to(AuditStatus* status) {
    status_ = status;
    publish();
  }

  nlohmann::json answer(std::string_view call, const nlohmann::json& asked) {
    if (call == "normalised") return audit_.normalised();
    if (call == "restart") {
      audit::AuditedExchange exchange{asked.at("compresses"), asked.at("fill_steps")};
      for (const auto& each : asked.at("tensors")) exchange.tensors.push_back(audited_tensor_in(each));
      audit_.restart(exchange);
    } else if (call == "include") {
      audit_.include(audited_tensor_in(asked));
    } else if (call == "forget_rms") {
      audit_.forget_rms();
    } else if (call == "hurry") {
      audit_.hurry();
    } else {
      throw unknown_call(call);
    }
    publish();
    return nullptr;
  }

  void end_step(audit::Sampled sampled) {
    audit_.end_step(sampled);
    publish();
  }

  /// Each of the `rows` has the fields of a SampledTensor.
  nlohmann::json evaluate(std::span<const float> sums, const nlohmann::json& rows) {
    std::vector<audit::SampledTensor> tensors;
    for (const auto& row : rows) tensors.push_back({row.at(0), row.at(1), row.at(2), row.at(3)});
    nlohmann::json shares = nlohmann::json::array();
    for (const audit::Share& each : audit_.evaluate(sums, tensors))
      shares.push_back({each.name, each.error, each.tail, each.lost, each.zeros, each.seen});
    publish();
    return {{"shares", std::move(shares)}, {"failure", audit_.failure()}};
  }

 private:
  void publish() const {
    require_argument(status_, "status");
    *status_ = {.steps = audit_.steps(),
                .evaluated = audit_.evaluated(),
                .filled_step = audit_.filled_step(),
                .window = audit_.places().window,
                .seed = audit_.places().seed,
                .is_due = audit_.is_due(),
                .is_typical = audit_.is_typical(),
                .has_ripe_audit = audit_.has_ripe_audit(),
                .any_flag = audit_.any_flag()};
  }

  audit::Audit audit_;
  AuditStatus* status_ = nullptr;
};

/// Each reply has the LimitNews of the call, and all the state that Python reads between calls.
class ScriptLimits {
 public:
  explicit ScriptLimits(const nlohmann::json& asked)
      : limits_({.levels = asked.at("levels"),
                 .first = audit::level_of(asked.at("first").get<std::string>()).value(),
                 .two_bit_share = asked.value("two_bit_share", audit::LimitRules().two_bit_share)}) {}

  nlohmann::json answer(std::string_view call, const nlohmann::json& asked) {
    const audit::LimitNews news = execute(call, asked);
    nlohmann::json reply{{"has_changed", news.has_changed},
                         {"is_harmed", news.is_harmed},
                         {"notes", news.notes},
                         {"coarsest", compressors_of_levels(limits_.coarsest())},
                         {"moved", compressors_of_levels(limits_.moved())}};
    if (const auto step = limits_.next_retry_step()) reply["next_retry_step"] = *step;
    return reply;
  }

 private:
  audit::LimitNews execute(std::string_view call, const nlohmann::json& asked) {
    if (call == "update") return limits_.update(shares_in(asked.at("shares")), asked.at("step"));
    if (call == "resume") {
      // The limits come from a file. A tensor with an unknown one starts anew.
      audit::TensorLevels stored;
      for (const auto& [name, compressor] : asked.at("limits").items()) {
        if (const auto level = audit::level_of(compressor.get<std::string>())) stored[name] = *level;
      }
      return limits_.resume(stored, asked.at("step"));
    }
    if (call != "admit") throw unknown_call(call);
    for (const auto& name : asked.at("names")) limits_.admit(name);
    return {};
  }

  audit::Limits limits_;
};

class ScriptAdvice {
 public:
  explicit ScriptAdvice(const nlohmann::json& asked) : advice_(asked.at("label"), asked.at("rules")) {}

  nlohmann::json answer(std::string_view call, const nlohmann::json& asked) {
    if (call != "update") throw unknown_call(call);
    const audit::AdviceNews news = advice_.update(shares_in(asked.at("shares")));
    return {{"flagged", news.flagged}, {"note", news.note}};
  }

 private:
  audit::Advice advice_;
};

}  // namespace lockstep::api

using namespace lockstep;
using namespace lockstep::api;

extern "C" int lockstep_private_ask_audit(ScriptAudit** object, const char* call, const char* request,
                                          const char** reply) {
  return ask_object(object, call, request, reply);
}

/// Must be the first call after "open".
extern "C" int lockstep_private_watch_audit(ScriptAudit* object, AuditStatus* status) {
  return guarded([&] { object->publish_to(status); });
}

extern "C" int lockstep_private_end_audit_step(ScriptAudit* object, comm::audit::Sampled sampled) {
  return guarded([&] { object->end_step(sampled); });
}

/// `sums` are `count` values in host memory, and `tensors` is JSON.
extern "C" int lockstep_private_evaluate_audit(ScriptAudit* object, const float* sums, std::size_t count,
                                               const char* tensors, const char** reply) {
  return guarded([&] {
    require_argument(sums, "sums");
    send_reply(object->evaluate({sums, count}, nlohmann::json::parse(tensors)), reply);
  });
}

extern "C" int lockstep_private_ask_limits(ScriptLimits** object, const char* call, const char* request,
                                           const char** reply) {
  return ask_object(object, call, request, reply);
}

extern "C" int lockstep_private_ask_advice(ScriptAdvice** object, const char* call, const char* request,
                                           const char** reply) {
  return ask_object(object, call, request, reply);
}
