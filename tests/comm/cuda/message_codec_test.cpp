// A message that a GPU encodes decodes to the same values on the GPU and on the host.
#include "comm/message/message_codec.h"

#include <vector>

#include "comm/compress/compressor.h"
#include "core/random.h"
#include "tests/support/gpu.h"

namespace lockstep::comm::message_codec_test {

TEST(GpuMessageCodec, decoded_message_plus_residual_is_the_input_on_either_device) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const SlotLayout layout({{"bias", Shape{7}}, {"matrix", Shape{67, 71}}});
  const Slot& matrix = layout.slots()[1];
  std::vector<float> input(static_cast<std::size_t>(matrix.stored_count));
  for (std::size_t i = 0; i < input.size(); ++i) input[i] = RandomSource(1, "input", 0).normal(i);
  for (const auto& row : compressors().rows()) {
    if (!fits(row.name, {})) continue;
    CompressionOptions options;
    options.name = row.name;
    const auto sender = make_message_codec(layout, kGpu, options);
    const FlatArray values = make_array(kGpu, Dtype::f32, layout.stored_count());
    const FlatArray wire = make_array(kGpu, Dtype::u8, sender->bytes(0)),
                    host = make_array({}, Dtype::u8, sender->bytes(0));
    write_slot(matrix, values.span, input);
    const auto sending = make_stream(kGpu);
    sender->encode(values.span, wire.span, 0, 5, *sending);
    sending->synchronize();
    copy_to_host(wire.span, host.span.data);
    const std::vector<float> residual = read_slot(matrix, values.span);
    EXPECT_NE(residual, input) << row.name;
    for (const FlatSpan message : {wire.span, host.span}) {
      const auto receiver = make_message_codec(layout, message.device, options);
      const FlatArray sum = make_array(message.device, Dtype::f32, layout.stored_count());
      const auto stream = make_stream(message.device);
      receiver->add(message, sum.span, 0, *stream);
      stream->synchronize();
      const std::vector<float> decoded = read_slot(matrix, sum.span);
      for (std::size_t i = 0; i < input.size(); ++i)
        ASSERT_NEAR(decoded[i] + residual[i], input[i], 1e-4) << row.name;
    }
  }
}

}  // namespace lockstep::comm::message_codec_test
