// Three-dimensional torus: a node has a link to each of its six neighbours, and messages pass through other
// nodes, first along x, then y, then z, the shorter way round.
#include <cmath>

#include "comm/forecast/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kTorusSettings[] = {
    {"x", SettingType::integer, "0", "nodes along x; 0: make the torus as close to a cube as possible",
     "[0,inf)"},
    {"y", SettingType::integer, "0", "nodes along y; 0: make the torus as close to a cube as possible",
     "[0,inf)"},
};

/// The divisor of `count` that is nearest below its `root`-th root.
int near_root(int count, double root) {
  int divisor = static_cast<int>(std::pow(count, 1 / root) + 1e-9);
  while (count % divisor != 0) --divisor;
  return divisor;
}

/// Link 6 * node + 2 * axis + (1: backwards) leaves a node.
class Torus3d final : public Fabric {
 public:
  Torus3d(const Options& options, int nodes) : nodes_(nodes) {
    const auto side = [&](const char* key, int count, double root) {
      const std::int64_t wanted = options.integer(key);
      if (wanted == 0) return near_root(count, root);
      if (count % wanted != 0)
        throw Error(Fault::config,
                    options.where(key) + ": " + std::to_string(count) + " nodes are not divisible by " +
                        std::to_string(wanted),
                    "set it to a divisor of that node count, or to 0");
      return static_cast<int>(wanted);
    };
    sides_[0] = side("x", nodes, 3);
    sides_[1] = side("y", nodes / sides_[0], 2);
    sides_[2] = nodes / sides_[0] / sides_[1];
  }

  int links() const noexcept override { return 6 * nodes_; }
  double width(int /*link*/) const noexcept override { return 1; }
  void route(int from, int to, std::vector<int>& way) const override {
    int stride = 1;
    for (int axis = 0; axis < 3; stride *= sides_[axis++]) {
      const int side = sides_[axis];
      int place = from / stride % side;
      const int ahead = (to / stride % side - place + side) % side;
      const bool back = 2 * ahead > side;
      for (int left = back ? side - ahead : ahead; left > 0; --left) {
        way.push_back(6 * from + 2 * axis + (back ? 1 : 0));
        const int next = back ? (place == 0 ? side - 1 : place - 1) : (place + 1 == side ? 0 : place + 1);
        from += (next - place) * stride;
        place = next;
      }
    }
  }

 private:
  int nodes_;
  int sides_[3] = {1, 1, 1};
};

}  // namespace

const FabricRegistry::Row kTorus{"torus", "3-D torus in which each node is linked only to its neighbours",
                                 kTorusSettings, FabricRegistry::construct<Torus3d>};

}  // namespace lockstep::comm
