// 1-bit Adam (Tang et al., ICML 2021), the compressing half; optimizer `onebit_adam` is the other. The first
// steps are exact; afterwards the optimizer's second moment stands still and ranks send signs of the first.
// What comes back then is the first moment itself, for exact slots too.
#include "comm/compress/moment_signs.h"
#include "comm/compress/rows.h"

namespace lockstep::comm {
namespace {

std::unique_ptr<Compressor> make_onebit_adam(const Options& /*options*/, const CompressorContext& context) {
  return std::make_unique<MomentSigns>(context, MomentumKind::average);
}

bool onebit_adam_fits(const CompressorContext& context) {
  return context.momentum.kind == MomentumKind::frozen;
}

}  // namespace

const CompressorRegistry::Row kOneBitAdam{
    "onebit_adam",
    "1-bit Adam: signs of the first moment; requires optimizer onebit_adam",
    {},
    make_onebit_adam,
    onebit_adam_fits,
    {.start = Start::measured, .pattern = PayloadPattern::two_shot}};

}  // namespace lockstep::comm
