#include "comm/message/tensor_codec.h"

#include <algorithm>
#include <cmath>
#include <string>
#include <vector>

#include "comm/compress/payload.h"
#include "comm/compress/sparse.h"
#include "core/random.h"
#include "core/round_up.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

std::int64_t padded_count(const Slot& slot) { return round_up(slot.stored_count, kSlotAlignment); }

/// `count` four-byte elements of a wire, from element `first`.
FlatSpan wire_words(FlatSpan wire, Dtype dtype, std::int64_t first, std::int64_t count) {
  return {wire.at(4 * first), count, dtype, wire.device};
}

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
TensorFormat cast_format(const Options& /*settings*/, const Slot& slot) {
  return quantised_format(slot, {.kind = Kind}, 1);
}

template <CodecKind Kind>
TensorFormat integer_format(const Options& settings, const Slot& slot) {
  const Rounding rounding = settings.text("rounding") == "nearest" ? Rounding::nearest : Rounding::stochastic;
  return quantised_format(slot, {.kind = Kind, .rounding = rounding, .rotate = settings.boolean("rotate")},
                          1);
}

/// The relative variance is at most omega = block / (4 levels^2). With 4 bits it exceeds 1, and only
/// Q(x) / (1 + omega) is contractive.
TensorFormat qsgd_format(const Options& settings, const Slot& slot) {
  CodecSpec spec{.kind = CodecKind::int8, .rounding = Rounding::stochastic, .scale = BlockScale::length};
  if (settings.integer("bits") == 8) return quantised_format(slot, spec, 1);
  spec.kind = CodecKind::int4;
  const double levels = BlockFormat::of(spec).levels();
  const double gain = 1 / (1 + kInt4Shape.block / (4 * levels * levels));
  return quantised_format(slot, spec, gain, static_cast<float>(gain));
}

/// The relative variance is at most 1/8.
TensorFormat natural_format(const Options& /*settings*/, const Slot& slot) {
  return quantised_format(slot, {.kind = CodecKind::natural, .rounding = Rounding::stochastic}, 0.875);
}

/// delta = |x|_1^2 / (n |x|^2) is 0.64 for normal values, and less for heavier tails.
TensorFormat sign_format(const Options& /*settings*/, const Slot& slot) {
  return quantised_format(slot, {.kind = CodecKind::sign}, 0.3);
}

enum class SparseChoice : std::uint8_t { largest, random };

/// Positions, then values. Random positions are sent too, because the receiver does not know the key.
class SparseTensor final : public TensorCodec {
 public:
  SparseTensor(const CompressorContext& context, const Selection& run, SparseChoice choice)
      : kernels_(compress_kernels(context.device)),
        positions_(context, make_runs({run})),
        keep_(run.keep),
        choice_(choice) {}

  void encode(FlatSpan values, FlatSpan wire, std::uint32_t key, Stream& stream) override {
    if (choice_ == SparseChoice::largest)
      positions_.select(values, words(wire), stream);
    else
      positions_.draw(key, words(wire), stream);
    kernels_.pick(values, positions_.indices(words(wire)), picked(wire), stream);
    kernels_.clear_at(values, positions_.indices(words(wire)), stream);
  }
  void add(FlatSpan wire, FlatSpan to, Stream& stream) override {
    positions_.read(words(wire), stream);
    kernels_.add_at(picked(wire), positions_.indices(words(wire)), to, 1, stream);
  }

 private:
  [[nodiscard]] FlatSpan words(FlatSpan wire) const {
    return wire_words(wire, Dtype::i32, 0, positions_.words());
  }
  [[nodiscard]] FlatSpan picked(FlatSpan wire) const {
    return wire_words(wire, Dtype::f32, positions_.words(), keep_);
  }

  const Kernels& kernels_;
  IndexPart positions_;
  std::int64_t keep_;
  SparseChoice choice_;
};

template <SparseChoice Choice>
TensorFormat sparse_format(const Options& settings, const Slot& slot) {
  const double density = settings.real("density");
  const Selection run = selections({.pieces = {{&slot, 0, {}}}}, density).front();
  return {
      4 * (run.keep + std::min(run.keep, padded_count(slot) / 32)), density,
      [=](const CompressorContext& context) { return std::make_unique<SparseTensor>(context, run, Choice); }};
}

constexpr std::int64_t kMessageGridBlock = 1024;

/// Codes, then the step of each block's grid.
class GridTensor final : public TensorCodec {
 public:
  GridTensor(const CompressorContext& context, const Grid& grid)
      : kernels_(compress_kernels(context.device)),
        grid_(grid),
        runs_(make_runs(blocks(context.group, kMessageGridBlock))),
        words_(context.group.count * grid.bits / 32),
        work_(make_array(context.device, Dtype::f32, context.group.count)) {}

  void encode(FlatSpan values, FlatSpan wire, std::uint32_t key, Stream& stream) override {
    const FlatSpan largest = work_.span.part(0, steps(wire).count);
    kernels_.largest_magnitudes(values, runs_, largest, stream);
    kernels_.grid_steps(largest, grid_, steps(wire), stream);
    kernels_.to_grid(values, runs_, steps(wire), grid_, key, codes(wire), stream);
  }
  void add(FlatSpan wire, FlatSpan to, Stream& stream) override {
    kernels_.from_grid(codes(wire), runs_, steps(wire), grid_, 1, work_.span, stream);
    vector::add(work_.span, to, stream);
  }

 private:
  [[nodiscard]] FlatSpan codes(FlatSpan wire) const { return wire_words(wire, Dtype::i32, 0, words_); }
  [[nodiscard]] FlatSpan steps(FlatSpan wire) const {
    return wire_words(wire, Dtype::f32, words_, std::ssize(runs_->list));
  }

  const Kernels& kernels_;
  Grid grid_;
  Runs runs_;
  std::int64_t words_;
  FlatArray work_;
};

TensorFormat grid_format(const Options& settings, const Slot& slot) {
  const auto bits = static_cast<int>(settings.integer("bits"));
  const Grid grid{bits, (1 << (bits - 1)) - 1, settings.text("rounding") == "stochastic"};
  const std::int64_t steps = round_up(slot.stored_count, kMessageGridBlock) / kMessageGridBlock;
  return {padded_count(slot) * bits / 8 + 4 * steps, 1,
          [=](const CompressorContext& context) { return std::make_unique<GridTensor>(context, grid); }};
}

/// P, then Q = M^T P. P is orthonormal, so P Q^T is a projection of M. Two power iterations from a random
/// start replace PowerSGD's warm start, which would be state.
class LowRankTensor final : public TensorCodec {
 public:
  LowRankTensor(const CompressorContext& context, const Matrix& matrix, int rank)
      : kernels_(compress_kernels(context.device)),
        matrix_(matrix),
        rank_(rank),
        starts_(make_array(context.device, Dtype::f32, rank * matrix.columns + kStarts)) {
    std::vector<float> normal(static_cast<std::size_t>(starts_.span.count));
    const RandomSource source(context.seed, "low-rank message", 0);
    for (std::size_t i = 0; i < normal.size(); ++i) normal[i] = source.normal(i);
    copy_from_host(normal.data(), starts_.span);
    if (!context.group.pieces.front().slot->storage) return;
    places_ = make_array(context.device, Dtype::i32, context.group.count);
    copy_from_host(canonical_places(context.group).data(), places_.span);
    canonical_ = make_array(context.device, Dtype::f32, context.group.count);
  }

  void encode(FlatSpan values, FlatSpan wire, std::uint32_t key, Stream& stream) override {
    const FlatSpan m = canonical(values, stream);
    iterate(m, starts_.span.part(key % kStarts, q(wire).count), wire, stream);
    kernels_.orthonormalise(q(wire), matrix_.columns, rank_, stream);
    iterate(m, q(wire), wire, stream);
    add_product(wire, -1, m, values, stream);
  }
  void add(FlatSpan wire, FlatSpan to, Stream& stream) override {
    add_product(wire, 1, canonical(to, stream), to, stream);
  }

 private:
  static constexpr std::int64_t kStarts = 4096;  ///< offsets into `starts_`, of which the key selects one

  [[nodiscard]] FlatSpan p(FlatSpan wire) const {
    return wire_words(wire, Dtype::f32, 0, rank_ * matrix_.rows);
  }
  [[nodiscard]] FlatSpan q(FlatSpan wire) const {
    return wire_words(wire, Dtype::f32, rank_ * matrix_.rows, rank_ * matrix_.columns);
  }
  [[nodiscard]] FlatSpan canonical(FlatSpan stored, Stream& stream) const {
    if (places_.span.count == 0) return stored;
    kernels_.pick(stored, places_.span, canonical_.span, stream);
    return canonical_.span;
  }
  void iterate(FlatSpan m, FlatSpan start, FlatSpan wire, Stream& stream) const {
    kernels_.times_right(m, matrix_, start, p(wire), rank_, stream);
    kernels_.orthonormalise(p(wire), matrix_.rows, rank_, stream);
    kernels_.times_left(m, matrix_, p(wire), q(wire), rank_, stream);
  }
  void add_product(FlatSpan wire, float factor, FlatSpan m, FlatSpan stored, Stream& stream) const {
    kernels_.add_product(p(wire), q(wire), rank_, factor, true, m, matrix_, stream);
    if (places_.span.count > 0) kernels_.place(m, places_.span, stored, stream);
  }

  const Kernels& kernels_;
  Matrix matrix_;
  int rank_;
  FlatArray starts_;
  FlatArray places_, canonical_;  ///< only for a tensor that is stored in another order
};

TensorFormat low_rank_format(const Options& settings, const Slot& slot) {
  const auto rank = static_cast<int>(settings.integer("rank"));
  const Matrix matrix{0, slot.shape[0], slot.shape.count() / slot.shape[0]};
  const std::int64_t factors = rank * (matrix.rows + matrix.columns);
  if (static_cast<double>(slot.shape.count()) < settings.real("min_ratio") * static_cast<double>(factors))
    return {};
  return {4 * factors, rank / static_cast<double>(std::min(matrix.rows, matrix.columns)),
          [=](const CompressorContext& context) {
            return std::make_unique<LowRankTensor>(context, matrix, rank);
          }};
}

/// A single sender chooses the indices of shared_topk and the grid of shared_grid, and wins every vote.
constexpr MessageForm kMessageForms[] = {
    {"bf16", Start::at_once, cast_format<CodecKind::bf16>},
    {"fp16", Start::at_once, cast_format<CodecKind::fp16>},
    {"int8", Start::at_once, integer_format<CodecKind::int8>},
    {"int4", Start::at_once, integer_format<CodecKind::int4>},
    {"qsgd", Start::at_once, qsgd_format},
    {"natural", Start::at_once, natural_format},
    {"ef_sign", Start::exact, sign_format},
    {"sign_vote", Start::exact, sign_format},
    {"topk", Start::exact, sparse_format<SparseChoice::largest>},
    {"shared_topk", Start::exact, sparse_format<SparseChoice::largest>},
    {"random_k", Start::exact, sparse_format<SparseChoice::random>},
    {"powersgd", Start::exact, low_rank_format},
    {"shared_grid", Start::at_once, grid_format},
};

}  // namespace

const MessageForm& message_form(std::string_view compressor) {
  for (const MessageForm& form : kMessageForms)
    if (form.compressor == compressor) return form;
  throw Error(Fault::config, "compressor '" + std::string(compressor) + "' cannot compress parameter deltas",
              "set compress.name to int8 or topk");
}

}  // namespace lockstep::comm
