// The table of fabrics.
#include "comm/forecast/rows.h"

namespace lockstep::comm {
namespace {

/// Full bisection bandwidth: only the links of the nodes themselves are shared.
class Full final : public Fabric {
 public:
  int links() const noexcept override { return 0; }
  double width(int /*link*/) const noexcept override { return 1; }
  void route(int /*from*/, int /*to*/, std::vector<int>& /*way*/) const override {}
};

}  // namespace

const FabricRegistry& fabrics() {
  static const FabricRegistry::Row kRows[] = {
      {"full", "non-blocking network with full bisection bandwidth", {}, FabricRegistry::construct<Full>},
      kFatTree,
      kDragonfly,
      kTorus};
  static const FabricRegistry kTable("fabric", kRows);
  return kTable;
}

}  // namespace lockstep::comm
