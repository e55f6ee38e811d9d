// The protocol of a script's collectives (comm/lanes) and the job's choice, for python/lockstep/_run/calls.
#include <memory>
#include <nlohmann/json.hpp>

#include "api/call.h"
#include "comm/compress/auto/job_choice.h"
#include "comm/lanes/rounds.h"
#include "comm/lanes/site_order.h"

namespace lockstep::comm {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(AutoPlan, level, parts, limits)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(PlanWish, twins, exchange, round, is_first, plan, is_off)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(PlanOrder, exchange, round, plan, follows)
}  // namespace lockstep::comm

namespace lockstep::api {

struct LaneProtocol {
  comm::Rounds rounds;
  comm::SiteOrder sites;
};

}  // namespace lockstep::api

using namespace lockstep;
using namespace lockstep::api;

extern "C" {

LaneProtocol* lockstep_private_lane_new() { return std::make_unique<LaneProtocol>().release(); }
void lockstep_private_lane_free(LaneProtocol* lane) { const std::unique_ptr<LaneProtocol> own(lane); }

void lockstep_private_lane_count(LaneProtocol* lane, std::int64_t step) { lane->rounds.count(step); }
std::int64_t lockstep_private_lane_duty(LaneProtocol* lane, std::int64_t call) {
  return static_cast<std::int64_t>(lane->rounds.duty(call));
}
void lockstep_private_lane_own(const LaneProtocol* lane, comm::Recurrence* own) { *own = lane->rounds.own(); }
void lockstep_private_lane_attempt(LaneProtocol* lane, std::int64_t call, const comm::Recurrence* total,
                                   std::int64_t members) {
  lane->rounds.attempt(call, *total, static_cast<int>(members));
}
void lockstep_private_lane_end_round(LaneProtocol* lane, std::int64_t skipped) {
  lane->rounds.end_round(skipped);
}
std::int64_t lockstep_private_lane_rounds_to_skip(LaneProtocol* lane, std::int64_t is_idle) {
  return lane->rounds.rounds_to_skip(is_idle != 0);
}
void lockstep_private_lane_scale_rounds(LaneProtocol* lane, std::int64_t factor, std::int64_t divisor) {
  lane->rounds.scale(factor, divisor);
}
std::int64_t lockstep_private_lane_due(const LaneProtocol* lane) { return lane->rounds.due(); }
std::int64_t lockstep_private_lane_first_awake(const LaneProtocol* lane) {
  return lane->rounds.first_awake();
}

void lockstep_private_lane_agree(LaneProtocol* lane, const comm::SiteCall* calls, std::size_t count) {
  lane->sites = comm::SiteOrder({calls, count});
}
std::int64_t lockstep_private_lane_expected(const LaneProtocol* lane, std::int64_t shape) {
  return lane->sites.expected(shape);
}
void lockstep_private_lane_ballot(const LaneProtocol* lane, std::int64_t shape, std::int64_t found,
                                  comm::Ballot* ballot) {
  *ballot = lane->sites.ballot(shape, static_cast<int>(found));
}
std::int64_t lockstep_private_lane_advance(LaneProtocol* lane, std::int64_t shape, const comm::Ballot* tally,
                                           std::int64_t members) {
  return lane->sites.advance(shape, *tally, static_cast<int>(members));
}

/// Takes a JSON array of PlanWish, and returns an object with the "orders", which is valid until the next
/// call. A process has one JobChoice, and only one thread may call this.
int lockstep_private_choose_for_job(const char* wishes, const char** json) {
  return guarded([&] {
    static comm::JobChoice choice;
    static std::string reply;
    const auto parsed = nlohmann::json::parse(wishes).get<std::vector<comm::PlanWish>>();
    reply = nlohmann::json{{"orders", choice.decide(parsed)}}.dump();
    *json = reply.c_str();
  });
}

}  // extern "C"
