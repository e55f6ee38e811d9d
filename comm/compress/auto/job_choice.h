// One plan of `auto` for exchanges on different ranks of a job. Tensor-parallel ranks replicate some weights,
// but are in different data-parallel groups. Their copies stay equal only if these groups round alike in
// every step.
//
// *Twins* are the exchanges of one kind and size. Each only *wishes* what its own AutoChoice and audit have
// found. JobChoice merges the wishes into an *order*, which the twins apply from the same round on. Every
// rank has a JobChoice and passes it the same wishes, so all get the same orders.
#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

namespace lockstep::comm {

/// Levels are indices into kAutoLevels.
struct AutoPlan {
  int level = 0;
  int parts = 0;                      ///< see AutoDecision
  std::map<std::string, int> limits;  ///< the coarsest level of each tensor
  bool operator==(const AutoPlan&) const = default;
};

/// What one member of an exchange reports.
struct PlanWish {
  std::string twins;       ///< equal for twins
  std::string exchange;    ///< equal on its members, and unique in the job
  std::int64_t round = 0;  ///< the member must not end this one before it knows the orders
  bool is_first = false;   ///< only the first member's plan counts
  AutoPlan plan;
  bool is_off = false;  ///< it cannot compress, so no twin may
};

struct PlanOrder {
  std::string exchange;
  std::int64_t round = 0;  ///< it applies from the end of this one
  AutoPlan plan;
  bool follows = false;  ///< another exchange has selected the level
};

class JobChoice {
 public:
  /// Takes the wishes of all members of all exchanges. Returns an order for each exchange whose plan changes.
  ///
  /// Any twin can get a coarser level, because the slowest link sets the pace. It then *leads*, and only the
  /// leader can return to a finer one. A tensor gets the finest limit that any twin wishes.
  [[nodiscard]] std::vector<PlanOrder> decide(std::span<const PlanWish> wishes);

  /// Twins that exchange values in each step are at most this many rounds apart. A GPU's host runs ahead.
  static constexpr std::int64_t kMostLag = 16;

 private:
  struct Twins {
    AutoPlan plan;
    std::string leader;
    std::map<std::string, AutoPlan> ordered;  ///< the latest, by exchange
  };
  static void merge(Twins& twins, std::span<const PlanWish> wishes);
  std::map<std::string, Twins> twins_;
};

}  // namespace lockstep::comm
