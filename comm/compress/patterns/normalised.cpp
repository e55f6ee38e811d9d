#include "comm/compress/patterns/normalised.h"

#include <algorithm>
#include <optional>

#include "comm/compress/cpu/host_codec.h"
#include "comm/compress/cpu/normalised_blocks.h"
#include "comm/compress/cpu/tiles.h"
#include "comm/compress/patterns/planned_dense.h"
#include "comm/compress/rules.h"
#include "core/round_up.h"

namespace lockstep::comm {
namespace {

constexpr std::int64_t kNormalisedBlock = normalised_shape(4).block;

/// Returns this rank's steps of an all-reduce with `bits` per value. Sums within a node get at least four.
CodedPlan normalised_plan(const CompressorContext& context, int bits) {
  const BlockShape shape = normalised_shape(bits);
  const PayloadLayout layout{shape.block, shape.block_bytes, true, normalised_shape(4).block_bytes};
  const Range all{0, context.group.count}, wire{0, shape.payload(all.count)};
  if (context.ranks == 1)
    return {{{CodedStep::Kind::encode_own, all, {wire}}, {CodedStep::Kind::finish, all, {wire}}}, wire.count};
  // Two ranks swap their whole payloads. That takes as many bytes, but one round and one rounding.
  const char* const usual = context.ranks == 2 ? "recursive_doubling" : "hierarchical";
  if (context.algorithm == nullptr)
    return coded_plan(*schedule_called(usual), context.rank, context.ranks, all.count, layout);
  return coded_plan(*context.algorithm, context.rank, context.topology, all.count, layout);
}

class Normalised final : public Compressor {
 public:
  Normalised(const CompressorContext& context, int bits, CompressorFactory earlier)
      : Compressor(context, false),
        earlier_(std::move(earlier)),
        filling_(normalised_plan(context, kFillBits)),
        steady_(normalised_plan(context, bits)),
        wire_(bytes(filling_.wire_bytes)),
        squares_(context.accepted, Dtype::f32, round_up(group().count, kNormalisedBlock) / 2) {}

  [[nodiscard]] std::int64_t stated_bytes(const Schedule& /*schedule*/, std::int64_t step) const override {
    return plan_in(step).sent_bytes;
  }
  void restart() override { restarts_ = true; }
  [[nodiscard]] std::unique_ptr<Compressor> predecessor(const StateReader& reader) const override {
    return earlier_ && reader.scope("residual").has(first_name()) ? earlier_(context()) : nullptr;
  }

 private:
  using Kind = CodedStep::Kind;

  [[nodiscard]] const std::string& first_name() const { return group().pieces.front().slot->name; }
  /// Returns how many exchanges before `step` have updated the mean squares, up to kMemorySteps.
  [[nodiscard]] std::int32_t age_in(std::int64_t step) const {
    const std::int64_t age = restarts_ ? 0 : step - first_step_.value_or(exact_steps());
    return static_cast<std::int32_t>(std::clamp<std::int64_t>(age, 0, kMemorySteps));
  }
  [[nodiscard]] const CodedPlan& plan_in(std::int64_t step) const {
    return age_in(step) < kFillSteps ? filling_ : steady_;
  }
  const CodedPlan& begin(const Turn& turn) {
    if (std::exchange(restarts_, false)) first_step_ = turn.numbers.step;
    return plan_in(turn.numbers.step);
  }

  /// The format does not depend on the scale, so it carries the sum instead of the mean.
  [[nodiscard]] Units units(const StepNumbers& /*numbers*/) const override { return {}; }
  void commit_or_restore_more(Stream& stream) override { squares_.commit_or_restore(stream); }
  [[nodiscard]] std::uint16_t* squares() const {
    return static_cast<std::uint16_t*>(squares_.current().data);
  }

  /// A payload's size tells its bits, because stages within a node may have more.
  [[nodiscard]] NormalisedBlocks blocks_of(const CodedStep& step, Range wire) const {
    int bits = 2;
    while (normalised_shape(bits).payload(step.values.count) < wire.count) bits *= 2;
    const auto [scales, codes] = normalised_shape(bits).places(wire_.span.at(wire.first), step.values.count);
    return {scales, reinterpret_cast<std::uint16_t*>(codes), bits, squares() + step.values.first};
  }

  void average(const Turn& turn) override {
    for (const CodedStep& step : begin(turn).steps) run(step, turn);
    kernels().clear_at(turn.mean, voids(), turn.stream);
    kernels().update_squares(turn.mean, squares(), age_in(turn.numbers.step), turn.stream);
  }

  /// Enqueues one step of the plan. It works on this rank's own values, or else on the sums in `turn.mean`.
  void run(const CodedStep& step, const Turn& turn) {
    const bool is_own = step.kind == Kind::add || step.kind == Kind::encode_own;
    const FlatSpan values = (is_own ? turn.values : turn.mean).part(step.values.first, step.values.count);
    if (step.kind == Kind::copy || step.kind == Kind::exchange) {
      move_payloads(step, wire_.span, turn.collectives, turn.stream);
    } else if (phase_of(step) == Phase::encode) {
      kernels().encode_normalised(values, blocks_of(step, step.wires[0]), turn.stream);
    } else {
      auto into = is_own ? Codec::Into::add : Codec::Into::replace;
      for (const Range wire : step.wires)
        kernels().decode_normalised(blocks_of(step, wire), values, std::exchange(into, Codec::Into::add),
                                    turn.stream);
    }
    mark(phase_of(step), turn.stream);
  }

  /// The first payloads are encoded straight from the gradients, and the last ones decoded into them.
  bool average_tiles(const GroupTiles& tiles, const Turn& turn) override {
    const std::span steps(begin(turn).steps);
    const std::span first(steps.begin(), std::ranges::find_if(steps, [](const CodedStep& step) {
                            return step.kind != Kind::encode_own;
                          }));
    turn.stream.host([=, this, own = turn.values.as<float>().data()] {
      if (context().accepted->span.as<std::int32_t>()[0] == 0)  // otherwise finish() commits them
        std::ranges::copy(squares_.committed().as<float>(), squares_.current().as<float>().begin());
      encode_first(first, tiles, own);
    });
    mark(Phase::encode, turn.stream);
    for (const CodedStep& step : steps.subspan(first.size())) {
      if (step.kind == Kind::finish) {
        turn.stream.host([=, this, age = age_in(turn.numbers.step)] { finish(step, tiles, age); });
        mark(Phase::decode, turn.stream);
      } else {
        run(step, turn);
      }
    }
    return true;
  }

  /// Encodes the payloads of these steps from the gradients, and packs the unsent ranges into `own`.
  void encode_first(std::span<const CodedStep> steps, const GroupTiles& tiles, float* own) const {
    alignas(64) float values[kTileValues];
    std::vector<Range> sent{{group().count, 0}};
    for (const CodedStep& step : steps) {
      sent.push_back(step.values);
      for_tiles(step.values, [&](Range tile) {
        const NormalisedBlocks blocks = blocks_of(step, step.wires[0]).from(tile.first - step.values.first);
        const float* const gradients = tiles.in_place(tile);
        if (gradients != nullptr && encode_normalised(gradients, tile.count, blocks)) return;
        tiles.pack(tile, values);  // which also counts NaN and Inf
        encode_normalised(values, tile.count, blocks);
      });
    }
    std::ranges::sort(sent, {}, &Range::first);
    for (std::int64_t end = 0; const Range range : sent) {
      for_tiles({end, range.first - end}, [&](Range tile) { tiles.pack(tile, own + tile.first); });
      end = range.first + range.count;
    }
  }

  /// Decodes the final sums into the gradients, and updates their mean squares while a tile is in the cache.
  void finish(const CodedStep& step, const GroupTiles& tiles, std::int32_t age) const {
    alignas(64) float packed[kTileValues];
    auto* const committed = static_cast<std::uint16_t*>(squares_.committed().data);
    for_tiles(step.values, [&](Range tile) {
      float* const gradients = tiles.in_place(tile);
      float* const sums = gradients != nullptr ? gradients : packed;
      for (auto into = Codec::Into::replace; const Range wire : step.wires)
        decode_normalised(blocks_of(step, wire).from(tile.first - step.values.first), sums, tile.count,
                          std::exchange(into, Codec::Into::add));
      if (gradients == nullptr) tiles.unpack(tile, sums);  // which clears their voids
      update_squares(sums, tile.count, squares() + tile.first, committed + tile.first, age);
    });
  }

  /// Stores the mean squares as floats by parameter, and the step at which their filling began.
  void save_more(StateWriter& writer) const override {
    if (restarts_) return;
    std::vector<std::uint16_t> stored(2 * static_cast<std::size_t>(squares_.current().count));
    copy_to_host(squares_.valid_copy(), stored.data());
    std::vector<float> values(stored.size());
    std::ranges::transform(stored, values.begin(), [](std::uint16_t bits) { return scale_value(bits); });
    save_pieces(writer.scope("squares"), flat(std::span(values)));
    for (const Piece& piece : group().pieces)
      writer.scope("filled_from").integer(piece.slot->name, first_step_.value_or(exact_steps()));
  }

  /// The mean squares are the same on all ranks, and suit any bits.
  void carry_more(const StateReader& reader, float /*share*/) override {
    if (restarts_) load_more(reader);
  }

  /// Restores what save_more() has stored. If a parameter is missing, the filling starts again.
  void load_more(const StateReader& reader) override {
    const auto is_stored = [&](const Piece& piece) { return reader.scope("squares").has(piece.slot->name); };
    restarts_ =
        !reader.scope("filled_from").has(first_name()) || !std::ranges::all_of(group().pieces, is_stored);
    if (restarts_) return;
    first_step_ = reader.scope("filled_from").integer(first_name());
    RevertibleState loaded(context().accepted, Dtype::f32, 2 * squares_.current().count);
    load_pieces(reader.scope("squares"), loaded, 1);
    std::vector<float> values(static_cast<std::size_t>(loaded.current().count));
    copy_to_host(loaded.current(), values.data());
    std::vector<std::uint16_t> stored(values.size());
    std::ranges::transform(values, stored.begin(), [](float value) { return scale_near(value); });
    for (const FlatSpan each : {squares_.committed(), squares_.current()})
      copy_from_host(stored.data(), each);
  }

  CompressorFactory earlier_;
  CodedPlan filling_, steady_;
  FlatArray wire_;
  RevertibleState squares_;                 ///< u16, in pairs
  std::optional<std::int64_t> first_step_;  ///< of the filling, unless it follows the exact steps
  bool restarts_ = false;                   ///< the next exchange begins to fill
};

}  // namespace

std::int64_t fill_steps(const CompressionOptions& options) {
  const bool fills = std::ranges::any_of(SlotRules(options).names(), [&](const std::string& name) {
    return name == "int2" || (name.starts_with("int") && is_normalised(options.settings(name)));
  });
  return fills ? kFillSteps : 0;
}

std::unique_ptr<Compressor> make_normalised(const CompressorContext& context, int bits,
                                            CompressorFactory earlier) {
  return std::make_unique<Normalised>(context, bits, std::move(earlier));
}

}  // namespace lockstep::comm
