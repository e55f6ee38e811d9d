// A message is the payloads of its tensors in the order of the layout. In a warm-up step it is the array
// itself.
#include "comm/message/message_codec.h"

#include <algorithm>
#include <string>
#include <vector>

#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/compress/rules.h"
#include "comm/compress/sparse.h"
#include "core/random.h"
#include "core/round_up.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

constexpr std::int64_t kPayloadAlignment = 16;  // as codecs require

RowTraits<Compressor> message_traits(const std::string& compressor) {
  if (const auto& row = compressor_row(compressor); row.traits.format != nullptr) return row.traits;
  throw Error(Fault::config, "compressor '" + compressor + "' cannot compress parameter deltas",
              "set compress.name to int8 or topk");
}

/// By slot. A tensor whose payload would not be smaller is sent exactly.
std::vector<TensorFormat> tensor_formats(const SlotLayout& layout, const CompressionOptions& options) {
  std::vector<TensorFormat> formats;
  for (const Slot& slot : layout.slots()) formats.push_back({.bytes = 4 * slot.stored_count});
  for (const auto& [name, slots] : SlotRules(options).deal(layout.slots())) {
    if (name == "none" || name == "auto") continue;
    const Options settings =
        options.settings ? options.settings(name) : Options::of(compressor_row(name).settings);
    for (const Slot* slot : slots) {
      if (slot->stored_count == 0) continue;
      const TensorFormat format = message_traits(name).format(settings, *slot);
      TensorFormat& chosen = formats[static_cast<std::size_t>(slot - layout.slots().data())];
      if (format.make && format.bytes < chosen.bytes) chosen = format;
    }
  }
  return formats;
}

/// Independent of the layout, so that all parts of a model agree.
std::int64_t message_warm_up(const CompressionOptions& options) {
  if (options.exact_steps != kExactStart) return options.exact_steps;
  for (const std::string& name : SlotRules(options).names())
    if (name != "auto" && message_traits(name).start == Start::exact) return options.steps / kExactPart;
  return 0;
}

FlatSpan wire_floats(FlatSpan wire) { return {wire.data, wire.count / 4, Dtype::f32, wire.device}; }

void encode_exactly(FlatSpan values, FlatSpan wire, Stream& stream) {
  if (values.count == 0) return;
  vector::cast(values, wire_floats(wire), stream);
  vector::fill(values, 0, stream);
}

void add_exactly(FlatSpan wire, FlatSpan to, Stream& stream) {
  if (to.count > 0) vector::add(wire_floats(wire), to, stream);
}

class TensorwiseCodec final : public MessageCodec {
 public:
  TensorwiseCodec(const SlotLayout& layout, Device device, const CompressionOptions& options)
      : plan_(plan_message(layout, options)), seed_(options.seed), tally_(options.tally) {
    const std::vector<TensorFormat> formats = tensor_formats(layout, options);
    std::int64_t at = 0;
    for (std::size_t i = 0; i < formats.size(); ++i) {
      tensors_.push_back(make_tensor(layout.slots()[i], formats[i], at, device));
      at += round_up(formats[i].bytes, kPayloadAlignment);
    }
  }

  [[nodiscard]] std::int64_t bytes(std::int64_t step) const override { return plan_.bytes(step); }

  void encode(FlatSpan values, FlatSpan wire, std::int64_t step, std::uint64_t key, Stream& stream) override {
    check_sizes(values, wire, step);
    if (tally_) {
      tally_->sent_bytes += wire.count;
      tally_->exact_bytes += plan_.exact_bytes;
    }
    if (!plan_.compresses(step)) {
      encode_exactly(values, wire, stream);
      return;
    }
    for (const Tensor& tensor : tensors_) {
      const FlatSpan own = values.part(tensor.elements.first, tensor.elements.count);
      const FlatSpan payload = wire.part(tensor.payload.first, tensor.payload.count);
      const RandomSource random(tensor.seed, "message", static_cast<std::uint64_t>(step));
      if (tensor.codec)
        tensor.codec->encode(own, payload, random.bits(key), stream);
      else
        encode_exactly(own, payload, stream);
      clear_padding(tensor, own, stream);
    }
  }

  void add(FlatSpan wire, FlatSpan to, std::int64_t step, Stream& stream) override {
    check_sizes(to, wire, step);
    if (!plan_.compresses(step)) {
      add_exactly(wire, to, stream);
      return;
    }
    for (const Tensor& tensor : tensors_) {
      const FlatSpan own = to.part(tensor.elements.first, tensor.elements.count);
      const FlatSpan payload = wire.part(tensor.payload.first, tensor.payload.count);
      if (tensor.codec)
        tensor.codec->add(payload, own, stream);
      else
        add_exactly(payload, own, stream);
      clear_padding(tensor, own, stream);
    }
  }

 private:
  struct Tensor {
    Range elements, payload;
    std::uint64_t seed = 0;
    std::unique_ptr<TensorCodec> codec;  ///< null: exact
    FlatArray padding;                   ///< i32 positions within `elements`
  };

  [[nodiscard]] Tensor make_tensor(const Slot& slot, const TensorFormat& format, std::int64_t at,
                                   Device device) const {
    Tensor tensor{{slot.offset, slot.stored_count}, {at, format.bytes}, seed_ + name_hash(slot.name), {}, {}};
    if (!format.make) return tensor;
    CompressorContext context;
    context.group = make_group(0, {&slot});
    context.device = device;
    context.seed = tensor.seed;
    tensor.elements.count = context.group.count;
    tensor.codec = format.make(context);
    if (const std::vector<std::int32_t> padding = voids_of(context.group); !padding.empty()) {
      tensor.padding = make_array(device, Dtype::i32, std::ssize(padding));
      copy_from_host(padding.data(), tensor.padding.span);
    }
    return tensor;
  }

  static void clear_padding(const Tensor& tensor, FlatSpan values, Stream& stream) {
    if (tensor.padding.span.count > 0)
      compress_kernels(stream.device()).clear_at(values, tensor.padding.span, stream);
  }

  void check_sizes(FlatSpan array, FlatSpan wire, std::int64_t step) const {
    if (4 * array.count == plan_.exact_bytes && wire.count == bytes(step)) return;
    throw Error(Fault::internal, "a message of " + std::to_string(wire.count) + " bytes for " +
                                     std::to_string(array.count) + " elements does not match its codec");
  }

  MessagePlan plan_;
  std::uint64_t seed_;
  std::shared_ptr<CompressionTally> tally_;
  std::vector<Tensor> tensors_;
};

}  // namespace

MessagePlan plan_message(const SlotLayout& layout, const CompressionOptions& options) {
  MessagePlan plan{.exact_steps = message_warm_up(options), .exact_bytes = 4 * layout.stored_count()};
  bool any = false;
  for (const TensorFormat& format : tensor_formats(layout, options)) {
    plan.compressed_bytes += round_up(format.bytes, kPayloadAlignment);
    plan.contraction = std::min(plan.contraction, format.contraction);
    any = any || format.make;
  }
  if (!any) plan.compressed_bytes = plan.exact_bytes;
  return plan;
}

std::unique_ptr<MessageCodec> make_message_codec(const SlotLayout& layout, Device device,
                                                 const CompressionOptions& options) {
  return std::make_unique<TensorwiseCodec>(layout, device, options);
}

}  // namespace lockstep::comm
