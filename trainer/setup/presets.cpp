#include "trainer/setup/presets.h"

namespace lockstep::trainer {

// Configs name these, so a released preset must keep its values. Samples of the compression error are
// uncompressed all-reduces, which a slow link cannot afford. across_sites is DiLoCo with one replica per site
// (sync.hybrid.groups): with one per rank, every period and outer optimizer that was tried fell behind.
KindSchema preset_kind() {
  return {"preset",
          "none",
          {{"none", "{}", {}},
           {"fast_network", "{sync: {name: bulk, period: 0}, compress: none}", {}},
           {"slow_network", "{sync: {name: bulk, period: 0}, compress: {name: int4, sample_every: 0}}", {}},
           {"across_sites",
            "{sync: {name: hybrid, period: 8, hybrid: {staleness: 0, rate: 0.7, momentum: 0.6}}, "
            "compress: {name: int4, sample_every: 0}}",
            {}}}};
}

}  // namespace lockstep::trainer
