// Signs with a block's mean magnitude and error feedback (EF-signSGD: Karimireddy et al., ICML 2019).
//
// Delayed gradients come in bursts, which Adam's second moment would take for variance. So with Adam and
// `momentum` ranks send signs of its first moment, and the second is measured in exact steps alone, which
// grow rarer (0/1 Adam, Lu et al., ICLR 2023; momentum.h).
#include "comm/compress/moment_signs.h"
#include "comm/compress/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kEfSignSettings[] = {
    {"feedback", SettingType::boolean, "true",
     "error feedback: carry the quantisation error over to the next step"},
    {"momentum", SettingType::boolean, "true",
     "with optimizer adamw and error feedback, send signs of the first moment and update the second moment "
     "in increasingly rare uncompressed steps; false: send signs of gradients"},
};

class EfSign final : public TwoShot {
 public:
  using TwoShot::TwoShot;
  bool bursts() const noexcept override { return feedback(); }

 private:
  bool average_tiles(const GroupTiles& tiles, const Turn& turn) override {
    return two_shot_of_tiles(tiles, turn);
  }
};

std::unique_ptr<Compressor> make_ef_sign(const Options& options, const CompressorContext& context) {
  const bool feedback = options.boolean("feedback");
  if (feedback && context.momentum.kind == MomentumKind::average && options.boolean("momentum"))
    return std::make_unique<MomentSigns>(context, MomentumKind::refreshed);
  return std::make_unique<EfSign>(context, feedback, make_codec({.kind = CodecKind::sign}, context.device));
}

}  // namespace

const CompressorRegistry::Row kEfSign{
    "ef_sign",       "EF-SignSGD: one sign bit per value and the mean magnitude of each block",
    kEfSignSettings, make_ef_sign,
    nullptr,         {Start::exact, sign_format, PayloadPattern::two_shot}};

}  // namespace lockstep::comm
