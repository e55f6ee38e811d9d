#include "trainer/setup/presets.h"

namespace lockstep::trainer {

// Configs name these, so a released preset must keep its values. Samples of the compression error are
// uncompressed all-reduces, which a slow link cannot afford.
KindSchema preset_kind() {
  return {"preset",
          "none",
          {{"none", "{}", {}},
           {"fast_network", "{sync: {name: bulk, period: 0}, compress: none}", {}},
           {"slow_network", "{sync: {name: bulk, period: 0}, compress: {name: int4, sample_every: 0}}", {}},
           {"across_sites",
            "{sync: {name: diloco, period: 8, diloco: {rate: 1.5, momentum: 0.3}}, "
            "compress: {name: int4, sample_every: 0}}",
            {}}}};
}

}  // namespace lockstep::trainer
