// Integers on a grid that all ranks share (the homomorphic part of THC, Li et al., NSDI 2024): ranks agree on
// the largest magnitude of each block of a slot; codes are integers of at most (2^(bits-1) - 1) / p levels,
// so that sums of p of them fit the field and travel through any all-reduce packed into 32-bit words. Integer
// sums are exact and free of order: every schedule gives the same bits. Levels shrink with the number of
// ranks: 8 bits suit up to about 8 ranks, 16 bits hundreds.
#include "comm/compress/rows.h"
#include "comm/compress/sparse.h"
#include "core/error.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

// A grid for a whole slot is too coarse where rows differ in scale, as an embedding's do. The magnitudes of
// blocks of 1024 cost (p - 1) / 256 bytes an element.
constexpr std::int64_t kSharedGridBlock = 1024;

constexpr Setting kSharedGridSettings[] = {
    {"bits", SettingType::integer, "8", "bits per transmitted value: 8 or 16", "[8,16]"},
    {"rounding", SettingType::text, "nearest",
     "rounding mode: round to nearest, or unbiased stochastic rounding", "nearest|stochastic"},
    {"feedback", SettingType::boolean, "true",
     "error feedback: carry the quantisation error over to the next step"},
};

Grid grid_of(const Options& options, int ranks) {
  const std::int64_t bits = options.integer("bits");
  if (bits != 8 && bits != 16)
    throw Error(Fault::config, options.where("bits") + " is " + std::to_string(bits), "set it to 8 or 16");
  const int levels = ((1 << (bits - 1)) - 1) / ranks;
  if (levels < 1) {
    throw Error(Fault::config,
                "an all-reduce over " + std::to_string(ranks) + " ranks would overflow " +
                    std::to_string(bits) + " bits",
                "set compress.shared_grid.bits to 16");
  }
  return {static_cast<int>(bits), levels, options.text("rounding") == "stochastic"};
}

class SharedGrid final : public Compressor {
 public:
  SharedGrid(const Options& options, const CompressorContext& context)
      : Compressor(context, options.boolean("feedback")),
        grid_(grid_of(options, context.ranks)),
        runs_(make_runs(blocks(context.group, kSharedGridBlock))),
        largest_(floats(static_cast<std::int64_t>(runs_->list.size()))),
        everyones_(floats(largest_.span.count * context.ranks)),
        codes_(make_array(context.device, Dtype::i32, context.group.count * grid_.bits / 32)) {}

  std::int64_t stated_bytes(const Schedule& schedule, std::int64_t /*step*/) const override {
    const std::int64_t maxima =
        gather_plan(context().rank, context().ranks, largest_.span.count).cost().elements;
    return 4 * (maxima + schedule.stated_cost(context().rank, context().ranks, codes_.span.count).elements);
  }

 private:
  void average(const Turn& turn) override {
    kernels().largest_magnitudes(turn.values, runs_, largest_.span, turn.stream);
    mark(Phase::encode, turn.stream);
    turn.collectives.gather(largest_.span, everyones_.span, turn.stream);
    mark(Phase::wire, turn.stream);
    kernels().grid_steps(everyones_.span, grid_, largest_.span, turn.stream);
    kernels().to_grid(turn.values, runs_, largest_.span, grid_, key(turn, "grid", context().rank),
                      codes_.span, turn.stream);
    mark(Phase::encode, turn.stream);
    turn.collectives.sum(codes_.span, turn.stream, group().bucket);
    mark(Phase::wire, turn.stream);
    kernels().from_grid(codes_.span, runs_, largest_.span, grid_, context().ranks, turn.mean, turn.stream);
  }

  Grid grid_;
  Runs runs_;
  FlatArray largest_;  ///< this rank's largest magnitudes, then the grids' steps
  FlatArray everyones_, codes_;
};

/// Codes, then the step of each block's grid.
class GridTensor final : public TensorCodec {
 public:
  GridTensor(const CompressorContext& context, const Grid& grid)
      : kernels_(compress_kernels(context.device)),
        grid_(grid),
        runs_(make_runs(blocks(context.group, kSharedGridBlock))),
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
  const std::int64_t steps = round_up(slot.stored_count, kSharedGridBlock) / kSharedGridBlock;
  return {padded_count(slot) * bits / 8 + 4 * steps, 1,
          [=](const CompressorContext& context) { return std::make_unique<GridTensor>(context, grid); }};
}

}  // namespace

const CompressorRegistry::Row kSharedGrid{
    "shared_grid",
    "integer quantisation with a scale shared by all ranks; the result is independent of reduction order",
    kSharedGridSettings,
    CompressorRegistry::construct<SharedGrid>,
    nullptr,
    {.format = grid_format}};

}  // namespace lockstep::comm
