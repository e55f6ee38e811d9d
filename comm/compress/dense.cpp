// The compressors that are a codec, along a plan or in the two-shot pattern: casts (bf16, fp16), block-scaled
// integers (int8, int4; QSGD: Alistarh et al., NIPS 2017), powers of two (natural compression: Horvath et al.
// 2019). The integer rows also select the normalised format (normalised.h).
#include "comm/compress/patterns/normalised.h"
#include "comm/compress/patterns/planned_dense.h"
#include "comm/compress/patterns/two_shot.h"
#include "comm/compress/payload.h"
#include "comm/compress/rows.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

constexpr Setting kNoFeedback = {"feedback", SettingType::boolean, "false",
                                 "error feedback: carry the quantisation error over to the next step"};
constexpr Setting kNearest = {"rounding", SettingType::text, "nearest",
                              "rounding mode: round to nearest, or unbiased stochastic rounding",
                              "nearest|stochastic"};

constexpr std::string_view kRotation = "apply a random Hadamard transform to each block before quantisation";

constexpr Setting kCast[] = {kNoFeedback};
constexpr Setting kInt8[] = {
    {"normalise", SettingType::boolean, "false",
     "divide each gradient by its running RMS, and round it without bias and without error feedback"},
    kNoFeedback,
    kNearest,
    {"rotate", SettingType::boolean, "false", kRotation}};
constexpr Setting kInt4[] = {
    {"normalise", SettingType::boolean, "true",
     "divide each gradient by its running RMS, and round it without bias and without error feedback; the "
     "default does not apply if one of the other keys is set, or to a rule's deltas"},
    {"feedback", SettingType::boolean, "true",
     "error feedback, unless normalised: carry the quantisation error over to the next step"},
    kNearest,
    {"rotate", SettingType::boolean, "true", kRotation}};
constexpr Setting kQsgd[] = {
    kNoFeedback, {"bits", SettingType::integer, "8", "bits per quantised value: 4 or 8", "[4,8]"}};
constexpr Setting kNatural[] = {kNoFeedback};

/// By the settings alone, so that a plan on the host knows it for a GPU.
bool is_plain(const CodecSpec& spec, bool feedback) {
  return !feedback && spec.rounding == Rounding::nearest && !spec.rotate && spec.kind != CodecKind::int4;
}

class Dense final : public TwoShot {
 public:
  Dense(const Options& options, const CompressorContext& context, const CodecSpec& spec)
      : TwoShot(context, options.boolean("feedback"), make_codec(spec, context.device)), spec_(spec) {}

  [[nodiscard]] bool plain() const noexcept override { return is_plain(spec_, feedback()); }

 private:
  bool average_tiles(const GroupTiles& tiles, const Turn& turn) override {
    return two_shot_of_tiles(tiles, turn);
  }

  CodecSpec spec_;
};

/// Sends `gain` times the values, and keeps the rest together with the rounding error.
class QuantisedTensor final : public TensorCodec {
 public:
  QuantisedTensor(const CompressorContext& context, const CodecSpec& spec, float gain)
      : codec_(make_codec(spec, context.device)), gain_(gain) {
    if (gain != 1) sent_ = make_array(context.device, Dtype::f32, context.group.count);
  }
  void encode(FlatSpan values, FlatSpan wire, std::uint32_t key, Stream& stream) override {
    if (gain_ == 1) {
      codec_->encode(values, wire, values, key, stream);
      return;
    }
    compress_kernels(stream.device()).scaled(values, sent_.span, gain_, {}, stream);
    codec_->encode(sent_.span, wire, {}, key, stream);
    codec_->decode(wire, sent_.span, Codec::Into::replace, stream);
    vector::axpy(-1, sent_.span, values, stream);
  }
  void add(FlatSpan wire, FlatSpan to, Stream& stream) override {
    codec_->decode(wire, to, Codec::Into::add, stream);
  }

 private:
  std::unique_ptr<Codec> codec_;
  float gain_;
  FlatArray sent_;
};

TensorFormat quantised_format(const Slot& slot, const CodecSpec& spec, double contraction, float gain = 1) {
  return {make_cpu_codec(spec)->payload(padded_count(slot)), contraction,
          [=](const CompressorContext& context) {
            return std::make_unique<QuantisedTensor>(context, spec, gain);
          }};
}

template <CodecKind Kind>
CodecSpec cast_spec(const Options& /*options*/) {
  return {.kind = Kind};
}

template <CodecKind Kind>
CodecSpec integer_spec(const Options& options) {
  const Rounding rounding = options.text("rounding") == "nearest" ? Rounding::nearest : Rounding::stochastic;
  return {.kind = Kind, .rounding = rounding, .rotate = options.boolean("rotate")};
}

CodecSpec qsgd_spec(const Options& options) {
  const std::int64_t bits = options.integer("bits");
  if (bits != 4 && bits != 8)
    throw Error(Fault::config, options.where("bits") + " is " + std::to_string(bits), "set it to 4 or 8");
  return {.kind = bits == 8 ? CodecKind::int8 : CodecKind::int4,
          .rounding = Rounding::stochastic,
          .scale = BlockScale::length};
}

CodecSpec natural_spec(const Options& /*options*/) {
  return {.kind = CodecKind::natural, .rounding = Rounding::stochastic};
}

template <auto Spec>
TensorFormat dense_format(const Options& settings, const Slot& slot) {
  return quantised_format(slot, Spec(settings), 1);
}

/// The relative variance is at most omega = block / (4 levels^2). With 4 bits it exceeds 1, and only
/// Q(x) / (1 + omega) is contractive.
TensorFormat qsgd_format(const Options& settings, const Slot& slot) {
  const CodecSpec spec = qsgd_spec(settings);
  if (spec.kind == CodecKind::int8) return quantised_format(slot, spec, 1);
  const double levels = BlockFormat::of(spec).levels();
  const double gain = 1 / (1 + kInt4Shape.block / (4 * levels * levels));
  return quantised_format(slot, spec, gain, static_cast<float>(gain));
}

/// The relative variance is at most 1/8.
TensorFormat natural_format(const Options& settings, const Slot& slot) {
  return quantised_format(slot, natural_spec(settings), 0.875);
}

template <auto Spec>
std::unique_ptr<Compressor> make_dense(const Options& options, const CompressorContext& context) {
  const CodecSpec spec = Spec(options);
  if (context.algorithm == nullptr) return std::make_unique<Dense>(options, context, spec);
  const bool feedback = options.boolean("feedback");
  return make_planned_dense(context, spec, feedback, is_plain(spec, feedback));
}

/// If only the default has selected the normalised format, a stored state with residuals continues with them.
template <CodecKind Kind>
std::unique_ptr<Compressor> make_integers(const Options& options, const CompressorContext& context) {
  const auto dense = std::bind_front(make_dense<integer_spec<Kind>>, options);
  if (context.of_deltas || !is_normalised(options)) return dense(context);
  return make_normalised(context, Kind == CodecKind::int8 ? 8 : 4,
                         options.given("normalise") ? CompressorFactory() : dense);
}

/// Only gradients use two bits. Deltas and messages need error feedback, which loses too much below four.
std::unique_ptr<Compressor> make_int2(const Options& /*options*/, const CompressorContext& context) {
  return context.of_deltas ? kInt4Row.make(Options::of(kInt4), context) : make_normalised(context, 2, {});
}
TensorFormat int2_format(const Options& /*settings*/, const Slot& slot) {
  return kInt4Row.traits.format(Options::of(kInt4), slot);
}

template <auto Spec, auto Make = make_dense<Spec>>
constexpr CompressorRegistry::Row dense_row(std::string_view name, std::string_view summary,
                                            std::span<const Setting> settings,
                                            TensorFormat (*format)(const Options&,
                                                                   const Slot&) = dense_format<Spec>) {
  return {name, summary, settings, Make, nullptr, {.format = format, .pattern = PayloadPattern::any_plan}};
}

}  // namespace

bool is_normalised(const Options& options) {
  // A setting that the user gives for the other format selects that format, unless `normalise` is given too.
  if (!options.given("normalise"))
    return options.boolean("normalise") && !options.given("feedback") && !options.given("rounding") &&
           !options.given("rotate");
  const bool conflicts = (options.given("feedback") && options.boolean("feedback")) ||
                         options.text("rounding") != "nearest" ||
                         (options.given("rotate") && !options.boolean("rotate"));
  if (options.boolean("normalise") && conflicts)
    throw Error(Fault::config,
                options.where("normalise") + " always rotates, rounds to nearest, and has no feedback",
                "remove the other settings of this compressor");
  return options.boolean("normalise");
}

/// delta = |x|_1^2 / (n |x|^2) is 0.64 for normal values, and less for heavier tails.
TensorFormat sign_format(const Options& /*settings*/, const Slot& slot) {
  return quantised_format(slot, {.kind = CodecKind::sign}, 0.3);
}

constexpr CompressorRegistry::Row kBf16 =
    dense_row<cast_spec<CodecKind::bf16>>("bf16", "sends gradients as bfloat16; halves the traffic", kCast);
constexpr CompressorRegistry::Row kFp16 = dense_row<cast_spec<CodecKind::fp16>>(
    "fp16", "sends gradients as IEEE float16; halves the traffic", kCast);
constexpr CompressorRegistry::Row kInt8Row =
    dense_row<integer_spec<CodecKind::int8>, make_integers<CodecKind::int8>>(
        "int8", "8-bit quantisation with one scale per block of 256 values", kInt8);
constexpr CompressorRegistry::Row kInt4Row =
    dense_row<integer_spec<CodecKind::int4>, make_integers<CodecKind::int4>>(
        "int4", "4-bit quantisation of normalised and rotated blocks of 256 values, without bias", kInt4);
constexpr CompressorRegistry::Row kInt2Row = dense_row<integer_spec<CodecKind::int4>, make_int2>(
    "int2", "2-bit quantisation, normalised and unbiased like int4; a rule's deltas are sent as int4", {},
    int2_format);
constexpr CompressorRegistry::Row kQsgdRow = dense_row<qsgd_spec>(
    "qsgd", "QSGD: unbiased stochastic quantisation, scaled by the L2 norm of each block", kQsgd,
    qsgd_format);
constexpr CompressorRegistry::Row kNaturalRow = dense_row<natural_spec>(
    "natural", "natural compression: unbiased rounding to powers of two, 8 bits per value", kNatural,
    natural_format);

}  // namespace lockstep::comm
