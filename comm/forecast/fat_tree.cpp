// Fat tree (Leiserson, IEEE TC 34(10), 1985) as clusters build it: nodes hang on leaf switches, and a leaf
// has fewer links upwards than nodes when it is oversubscribed. With static routing, a message takes the
// uplink that its destination modulo the number of uplinks selects (D-mod-k), so routes can collide while
// other uplinks are idle. Adaptive routing spreads the traffic over all of them.
#include <algorithm>
#include <cmath>

#include "comm/forecast/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kFatTreeSettings[] = {
    {"leaf", SettingType::integer, "16", "nodes per leaf switch", "[1,inf)"},
    {"oversubscription", SettingType::real, "1",
     "ratio of a leaf switch's total node bandwidth to its uplink bandwidth", "[1,inf)"},
    {"routing", SettingType::text, "static",
     "static: the destination selects the uplink, as in InfiniBand's fat-tree routing; adaptive: traffic "
     "spreads evenly over the uplinks",
     "static|adaptive"},
    {"hop_us", SettingType::real, "0",
     "additional latency in microseconds of each of the two links between leaf switches", "[0,inf)"},
};

/// With i = leaf * uplinks + uplink, link 2 i leads up and link 2 i + 1 down.
class FatTree final : public Fabric {
 public:
  FatTree(const Options& options, int nodes)
      : leaf_(static_cast<int>(std::min<std::int64_t>(options.integer("leaf"), nodes))),
        leaves_((nodes + leaf_ - 1) / leaf_),
        bandwidth_(leaf_ / options.real("oversubscription")),
        uplinks_(options.text("routing") == "static" ? std::max(1, static_cast<int>(std::lround(bandwidth_)))
                                                     : 1),
        hop_s_(1e-6 * options.real("hop_us")) {}

  int links() const noexcept override { return 2 * leaves_ * uplinks_; }
  double width(int /*link*/) const noexcept override { return bandwidth_ / uplinks_; }
  [[nodiscard]] double hop_s() const noexcept override { return hop_s_; }
  void route(int from, int to, std::vector<int>& way) const override {
    const int up = from / leaf_, down = to / leaf_;
    if (up == down) return;
    way.push_back(2 * (up * uplinks_ + to % uplinks_));
    way.push_back(2 * (down * uplinks_ + to % uplinks_) + 1);
  }

 private:
  int leaf_, leaves_;
  double bandwidth_;  ///< of all uplinks of a leaf, in links of a node
  int uplinks_;
  double hop_s_;
};

}  // namespace

const FabricRegistry::Row kFatTree{"fat_tree", "nodes on leaf switches whose uplinks may be oversubscribed",
                                   kFatTreeSettings, FabricRegistry::construct<FatTree>};

}  // namespace lockstep::comm
