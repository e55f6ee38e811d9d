#include "comm/compress/patterns/planned_dense.h"

#include <vector>

#include "comm/compress/payload.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

PayloadLayout payload_layout(const CodecSpec& spec, const Codec& codec) {
  if (spec.kind != CodecKind::int8 && spec.kind != CodecKind::int4)
    return {codec.grain(), codec.payload(codec.grain()), false};
  const BlockShape shape = spec.kind == CodecKind::int8 ? kInt8Shape : kInt4Shape;
  return {shape.block, shape.block_bytes, true};
}

class PlannedDense final : public Compressor {
 public:
  PlannedDense(const CompressorContext& context, const CodecSpec& spec, bool feedback, bool plain)
      : Compressor(context, feedback),
        codec_(make_codec(spec, context.device)),
        plan_(coded_plan(*context.algorithm, context.rank, context.topology, context.group.count,
                         payload_layout(spec, *codec_))),
        wire_(bytes(plan_.wire_bytes)),
        plain_(plain) {}

  [[nodiscard]] bool plain() const noexcept override { return plain_; }
  [[nodiscard]] std::int64_t stated_bytes(const Schedule& /*schedule*/,
                                          std::int64_t /*step*/) const override {
    return plan_.sent_bytes;
  }

 private:
  using Kind = CodedStep::Kind;

  void average(const Turn& turn) override {
    // Marks cost time, so there is one for each run of steps in the same phase.
    for (auto step = plan_.steps.begin(); step != plan_.steps.end(); ++step) {
      run(*step, turn);
      const bool is_last = step + 1 == plan_.steps.end();
      if (is_last || phase_of(step[1]) != phase_of(*step)) mark(phase_of(*step), turn.stream);
    }
  }

  void run(const CodedStep& step, const Turn& turn) {
    const FlatSpan own = turn.values.part(step.values.first, step.values.count);
    const FlatSpan sums = turn.mean.part(step.values.first, step.values.count);
    std::vector<FlatSpan> wires;
    wires.reserve(step.wires.size());
    for (const Range& range : step.wires) wires.push_back(wire(range));
    switch (step.kind) {
      case Kind::copy:
      case Kind::exchange:
        return move_payloads(step, wire_.span, turn.collectives, turn.stream);
      case Kind::add:
        return codec_->decode(wires[0], own, Codec::Into::add, turn.stream);
      case Kind::sum:
        return codec_->decode_sum(wires, 1, sums, turn.stream);
      case Kind::finish:
        return codec_->decode_sum(wires, 1.0F / static_cast<float>(context().ranks), sums, turn.stream);
      case Kind::encode_own:
        return encode(step, own, turn);
      case Kind::encode_sum:
        encode(step, sums, turn);
        // All holders make the same error, which must count once in the sum of the residuals.
        if (feedback()) vector::axpy(1.0F / static_cast<float>(step.holders.count), sums, own, turn.stream);
        return;
    }
  }

  /// With error feedback, `values` become their rounding error. All holders draw the same random numbers.
  void encode(const CodedStep& step, FlatSpan values, const Turn& turn) {
    const std::string purpose = "values from " + std::to_string(step.values.first) + " on " +
                                std::to_string(step.holders.count) + " ranks";
    codec_->encode(values, wire(step.wires[0]), feedback() ? values : FlatSpan{},
                   key(turn, purpose, static_cast<int>(step.holders.first)), turn.stream);
  }

  [[nodiscard]] FlatSpan wire(Range range) const { return wire_.span.part(range.first, range.count); }

  std::unique_ptr<Codec> codec_;
  CodedPlan plan_;
  FlatArray wire_;
  bool plain_;
};

}  // namespace

Phase phase_of(const CodedStep& step) {
  using Kind = CodedStep::Kind;
  if (step.kind == Kind::exchange) return Phase::wire;
  return step.kind == Kind::encode_own || step.kind == Kind::encode_sum ? Phase::encode : Phase::decode;
}

void move_payloads(const CodedStep& step, FlatSpan wires, Collectives& collectives, Stream& stream) {
  const auto wire = [&](Range range) { return wires.part(range.first, range.count); };
  if (step.kind == CodedStep::Kind::copy) return copy(wire(step.wires[0]), wire(step.wires[1]), stream);
  std::vector<Send> sends;
  std::vector<Recv> receives;
  sends.reserve(step.messages.sends.size());
  receives.reserve(step.messages.receives.size());
  for (const RangeTo& each : step.messages.sends) sends.push_back({each.to, wire(each.range)});
  for (const RangeFrom& each : step.messages.receives) receives.push_back({each.from, wire(each.range)});
  collectives.exchange(sends, receives, stream);
}

std::unique_ptr<Compressor> make_planned_dense(const CompressorContext& context, const CodecSpec& spec,
                                               bool feedback, bool plain) {
  return std::make_unique<PlannedDense>(context, spec, feedback, plain);
}

}  // namespace lockstep::comm
