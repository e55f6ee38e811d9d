// Dragonfly (Kim et al., ISCA 2008): groups of nodes that reach each other at full speed, and a direct link
// between any two groups, which all messages between these groups share (minimal routing).
#include "comm/forecast/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kDragonflySettings[] = {
    {"group", SettingType::integer, "64", "nodes per group", "[1,inf)"},
    {"taper", SettingType::real, "2",
     "ratio of a group's total node bandwidth to its bandwidth to other groups", "(0,inf)"},
};

/// Link a * groups + b leads from group a to group b.
class Dragonfly final : public Fabric {
 public:
  Dragonfly(const Options& options, int nodes)
      : group_(static_cast<int>(std::min<std::int64_t>(options.integer("group"), nodes))),
        groups_((nodes + group_ - 1) / group_),
        width_(group_ / options.real("taper") / std::max(1, groups_ - 1)) {}

  int links() const noexcept override { return groups_ * groups_; }
  double width(int /*link*/) const noexcept override { return width_; }
  void route(int from, int to, std::vector<int>& way) const override {
    const int a = from / group_, b = to / group_;
    if (a != b) way.push_back(a * groups_ + b);
  }

 private:
  int group_, groups_;
  double width_;
};

}  // namespace

const FabricRegistry::Row kDragonfly{"dragonfly", "groups of nodes with one link between any two groups",
                                     kDragonflySettings, FabricRegistry::construct<Dragonfly>};

}  // namespace lockstep::comm
