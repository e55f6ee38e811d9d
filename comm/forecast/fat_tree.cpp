// Fat tree (Leiserson, IEEE TC 34(10), 1985) as clusters build it: nodes hang on leaf switches, and a leaf
// has fewer links upwards than nodes when it is oversubscribed. Ways above the leaves never meet.
#include "comm/forecast/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kFatTreeSettings[] = {
    {"leaf", SettingType::integer, "16", "nodes per leaf switch", "[1,inf)"},
    {"oversubscription", SettingType::real, "1",
     "ratio of a leaf switch's total node bandwidth to its uplink bandwidth", "[1,inf)"},
};

/// Links 2 i and 2 i + 1 lead up from leaf i and down to it.
class FatTree final : public Fabric {
 public:
  FatTree(const Options& options, int nodes)
      : leaf_(static_cast<int>(std::min<std::int64_t>(options.integer("leaf"), nodes))),
        leaves_((nodes + leaf_ - 1) / leaf_),
        width_(leaf_ / options.real("oversubscription")) {}

  int links() const noexcept override { return 2 * leaves_; }
  double width(int /*link*/) const noexcept override { return width_; }
  void route(int from, int to, std::vector<int>& way) const override {
    const int up = from / leaf_, down = to / leaf_;
    if (up == down) return;
    way.push_back(2 * up);
    way.push_back(2 * down + 1);
  }

 private:
  int leaf_, leaves_;
  double width_;
};

std::unique_ptr<Fabric> make_fat_tree(const Options& options, int nodes) {
  return std::make_unique<FatTree>(options, nodes);
}

}  // namespace

const FabricRegistry::Row kFatTree{"fat_tree", "nodes on leaf switches whose uplinks may be oversubscribed",
                                   kFatTreeSettings, make_fat_tree};

}  // namespace lockstep::comm
