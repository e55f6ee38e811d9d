// Point-to-point compression: what is sent plus the residual is the input, and the residual shrinks.
#include "comm/message/message_codec.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <numeric>

#include "core/random.h"
#include "tests/support/compress/compress_rig.h"

namespace lockstep::comm::message_codec_test {

using Floats = std::vector<float>;

CompressionOptions options_for(const std::string& name) {
  CompressionOptions options;
  options.name = name;
  options.settings = [](std::string_view row) {
    if (row == "qsgd") return Options::of(compressors().row(row).settings, {{"bits", "4"}});
    return compress::settings_of(row, true);
  };
  return options;
}

/// Padding first, then the elements in reverse order.
struct Reversed final : StorageOrder {
  [[nodiscard]] std::int64_t stored_count() const noexcept override { return 3100; }
  void to_storage(std::span<const float> canonical, std::span<float> stored) const override {
    std::ranges::fill(stored, 0.0f);
    std::ranges::copy(canonical, stored.rbegin());
  }
  void to_canonical(std::span<const float> stored, std::span<float> canonical) const override {
    std::copy_n(stored.rbegin(), canonical.size(), canonical.begin());
  }
  [[nodiscard]] std::string name() const override { return "reversed"; }
};

SlotLayout mixed_layout() {
  return SlotLayout({{"matrix", Shape{48, 64}, std::make_shared<Reversed>()},
                     {"bias", Shape{7}},
                     {"prime", Shape{37, 41}},
                     {"small", Shape{3, 5}}});
}

Floats normal_values(const SlotLayout& layout) {
  Floats values(static_cast<std::size_t>(layout.stored_count()));
  for (const Slot& slot : layout.slots()) {
    Floats tensor(static_cast<std::size_t>(slot.shape.count()));
    for (std::size_t i = 0; i < tensor.size(); ++i) tensor[i] = RandomSource(1, slot.name, 0).normal(i);
    write_slot(slot, flat(std::span(values)), tensor);
  }
  return values;
}

double squared(const Floats& x) { return std::inner_product(x.begin(), x.end(), x.begin(), 0.0); }

/// A sender and a receiver with a codec each.
struct Link {
  Link(const SlotLayout& layout, const CompressionOptions& options)
      : sender(make_message_codec(layout, {}, options)),
        receiver(make_message_codec(layout, {}, options)),
        residual(normal_values(layout)),
        received(residual.size()) {}
  void send(std::int64_t step, std::uint64_t key) {
    const FlatArray wire = make_array({}, Dtype::u8, sender->bytes(step));
    const auto stream = make_stream({}, {.name = "test"});
    sender->encode(flat(std::span(residual)), wire.span, step, key, *stream);
    receiver->add(wire.span, flat(std::span(received)), step, *stream);
    stream->synchronize();
  }
  std::unique_ptr<MessageCodec> sender, receiver;
  Floats residual, received;
};

TEST(MessageCodec, every_compressor_conserves_contracts_and_keeps_padding_zero) {
  const SlotLayout layout = mixed_layout();
  const Floats input = normal_values(layout);
  for (const std::string& name : compress::names()) {
    SCOPED_TRACE(name);
    if (!fits(name, {})) {
      EXPECT_THROW(Link(layout, options_for(name)), Error);
      continue;
    }
    Link link(layout, options_for(name));
    EXPECT_LT(link.sender->bytes(0), 4 * layout.stored_count() * 6 / 10);
    link.send(0, 0);
    EXPECT_GT(squared(link.residual), 0);
    EXPECT_LT(squared(link.residual) / squared(input),
              1.04 - plan_message(layout, options_for(name)).contraction);
    for (std::uint64_t key = 1; key < 30; ++key) link.send(0, key);
    EXPECT_LT(squared(link.residual), 0.01 * squared(input));
    for (std::size_t i = 0; i < input.size(); ++i) {
      ASSERT_NEAR(link.received[i] + link.residual[i], input[i], 1e-5) << i;
      ASSERT_TRUE(input[i] != 0 || (link.received[i] == 0 && link.residual[i] == 0)) << i;
    }
  }
}

TEST(MessageCodec, warm_up_is_exact_and_as_long_as_that_of_the_all_reduce) {
  const SlotLayout layout = mixed_layout();
  for (const std::string& name : compress::names()) {
    if (!fits(name, {})) continue;
    CompressionOptions options = options_for(name);
    options.exact_steps = kExactStart;
    options.steps = 50;
    const std::int64_t steps =
        Compression(layout, split_into_buckets(layout, 1, 1), 2, options).exact_steps();
    EXPECT_EQ(plan_message(layout, options).exact_steps, steps) << name;
    Link link(layout, options);
    link.send(9, 0);
    EXPECT_EQ(link.received == normal_values(layout), steps == 10) << name;
  }
}

TEST(MessageCodec, uncompressed_and_empty_layouts_are_sent_exactly) {
  CompressionOptions excluded = options_for("topk");
  excluded.rules = {"*=none"};
  for (const SlotLayout& layout : {mixed_layout(), SlotLayout()}) {
    for (const CompressionOptions& options : {excluded, options_for("none")}) {
      Link link(layout, options);
      link.send(0, 0);
      EXPECT_EQ(link.sender->bytes(0), 4 * layout.stored_count());
      EXPECT_EQ(link.received, normal_values(layout));
      EXPECT_EQ(squared(link.residual), 0);
    }
  }
}

}  // namespace lockstep::comm::message_codec_test
