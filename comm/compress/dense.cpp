// The compressors that are a codec in the two-shot pattern: casts (bf16, fp16), block-scaled integers (int8,
// int4; QSGD: Alistarh et al., NIPS 2017), powers of two (natural compression: Horvath et al. 2019).
#include "comm/compress/rows.h"
#include "comm/compress/two_shot.h"

namespace lockstep::comm {
namespace {

constexpr Setting kNoFeedback = {"feedback", SettingType::boolean, "false",
                                 "error feedback: carry the quantisation error over to the next step"};
constexpr Setting kFeedback = {"feedback", SettingType::boolean, "true",
                               "error feedback: carry the quantisation error over to the next step"};
constexpr Setting kNearest = {"rounding", SettingType::text, "nearest",
                              "rounding mode: round to nearest, or unbiased stochastic rounding",
                              "nearest|stochastic"};

constexpr Setting kCast[] = {kNoFeedback};
constexpr Setting kInt8[] = {kNoFeedback,
                             kNearest,
                             {"rotate", SettingType::boolean, "false",
                              "apply a random Hadamard transform to each block before quantisation"}};
constexpr Setting kInt4[] = {kFeedback,
                             kNearest,
                             {"rotate", SettingType::boolean, "true",
                              "apply a random Hadamard transform to each block before quantisation"}};
constexpr Setting kQsgd[] = {
    kNoFeedback, {"bits", SettingType::integer, "8", "bits per quantised value: 4 or 8", "[4,8]"}};
constexpr Setting kNatural[] = {kNoFeedback};

class Dense final : public TwoShot {
 public:
  Dense(const Options& options, const CompressorContext& context, const CodecSpec& spec)
      : TwoShot(context, options.boolean("feedback"), make_codec(spec, context.device)), spec_(spec) {}

  /// By the settings alone, so that a plan on the host knows it for a GPU.
  [[nodiscard]] bool plain() const noexcept override {
    return !feedback() && spec_.rounding == Rounding::nearest && !spec_.rotate &&
           spec_.kind != CodecKind::int4;
  }

 private:
  CodecSpec spec_;
};

std::unique_ptr<Compressor> make_dense(const Options& options, const CompressorContext& context,
                                       const CodecSpec& spec) {
  return std::make_unique<Dense>(options, context, spec);
}

Rounding rounding_of(const Options& options) {
  return options.text("rounding") == "nearest" ? Rounding::nearest : Rounding::stochastic;
}

std::unique_ptr<Compressor> make_bf16(const Options& options, const CompressorContext& context) {
  return make_dense(options, context, {.kind = CodecKind::bf16});
}
std::unique_ptr<Compressor> make_fp16(const Options& options, const CompressorContext& context) {
  return make_dense(options, context, {.kind = CodecKind::fp16});
}
std::unique_ptr<Compressor> make_int8(const Options& options, const CompressorContext& context) {
  return make_dense(
      options, context,
      {.kind = CodecKind::int8, .rounding = rounding_of(options), .rotate = options.boolean("rotate")});
}
std::unique_ptr<Compressor> make_int4(const Options& options, const CompressorContext& context) {
  return make_dense(
      options, context,
      {.kind = CodecKind::int4, .rounding = rounding_of(options), .rotate = options.boolean("rotate")});
}
std::unique_ptr<Compressor> make_qsgd(const Options& options, const CompressorContext& context) {
  const std::int64_t bits = options.integer("bits");
  if (bits != 4 && bits != 8)
    throw Error(Fault::config, options.where("bits") + " is " + std::to_string(bits), "set it to 4 or 8");
  return make_dense(options, context,
                    {.kind = bits == 8 ? CodecKind::int8 : CodecKind::int4,
                     .rounding = Rounding::stochastic,
                     .scale = BlockScale::length});
}
std::unique_ptr<Compressor> make_natural(const Options& options, const CompressorContext& context) {
  return make_dense(options, context, {.kind = CodecKind::natural, .rounding = Rounding::stochastic});
}

}  // namespace

const CompressorRegistry::Row kBf16{
    "bf16", "sends gradients as bfloat16 with a two-shot all-reduce; halves the traffic", kCast, make_bf16};
const CompressorRegistry::Row kFp16{
    "fp16", "sends gradients as IEEE float16 with a two-shot all-reduce; halves the traffic", kCast,
    make_fp16};
const CompressorRegistry::Row kInt8Row{"int8", "8-bit quantisation with one scale per block of 256 values",
                                       kInt8, make_int8};
const CompressorRegistry::Row kInt4Row{
    "int4", "4-bit quantisation with a Hadamard rotation and one scale per block of 256 values", kInt4,
    make_int4};
const CompressorRegistry::Row kQsgdRow{
    "qsgd", "QSGD: unbiased stochastic quantisation, scaled by the L2 norm of each block", kQsgd, make_qsgd};
const CompressorRegistry::Row kNaturalRow{
    "natural", "natural compression: unbiased rounding to powers of two, 8 bits per value", kNatural,
    make_natural};

}  // namespace lockstep::comm
