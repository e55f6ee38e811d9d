// Which of a group's recurring sums a call is, without a vote before it. A *site* is such a sum, and its
// *shape* stands for the sizes and types of its tensors, which all members share. The members have agreed on
// the order in which the sites of each shape recur, so they *expect* the same site, and send the same layout.
//
// A member that finds another site, or none, *doubts*. With a call whose site is rounded, each member sends a
// *ballot*, and the ballots are added up. Only a member that doubts needs that *tally* before it sends:
// unless all doubt, the call proceeds as expected, which a member without doubt knows by itself.
#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <vector>

namespace lockstep::comm {

inline constexpr int kNoSite = -1;

struct SiteCall {
  std::int64_t shape = 0;
  std::int64_t site = 0;
};

/// A member without doubt sends zeros.
struct Ballot {
  std::int64_t doubts = 0;
  std::int64_t site = 0, squared_site = 0;  ///< their variance shows whether all have found the same one
};

class SiteOrder {
 public:
  /// `calls` are the latest ones, from at least one round.
  explicit SiteOrder(std::span<const SiteCall> calls = {});

  /// Returns kNoSite for an unknown shape.
  [[nodiscard]] int expected(std::int64_t shape) const;
  [[nodiscard]] Ballot ballot(std::int64_t shape, int found) const;
  /// Returns the site of this call, or kNoSite, and expects the one after it. A member that does not wait for
  /// the tally passes zeros, and gets the same answer as the others.
  int advance(std::int64_t shape, const Ballot& tally, int members);

 private:
  struct Cycle {
    std::vector<int> sites;
    std::size_t next = 0;
  };
  std::map<std::int64_t, Cycle> by_shape_;
};

}  // namespace lockstep::comm
