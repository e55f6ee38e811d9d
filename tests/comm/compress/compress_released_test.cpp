// Released settings keep their bits. The hashes are those of release 0.4.0, over the sums and the saved state
// of a short run with rejected steps, a learning rate of 0 and a resume.
#include <gtest/gtest.h>

#include <atomic>
#include <limits>

#include "comm/compress/codes.h"
#include "comm/compress/compression.h"
#include "comm/exchange.h"
#include "comm/named.h"
#include "core/hash.h"
#include "tests/comm/plans.h"
#include "tests/core/backwards_padded.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::compress::compress_released_test {
namespace {

struct Case {
  const char* compressor;
  const char* hash;
  float residual_decay = 1;
  MomentumKind momentum = MomentumKind::heavy_ball;
  const char* resumed_as = nullptr;  ///< other settings from the resume on
};

constexpr Case kCases[] = {
    {"bf16", "6c9f0b25d83c19a9"},
    {"bf16:feedback=true", "b9c35d1aac1b18be"},
    {"fp16", "e9de07edfcd943fa"},
    {"int8", "07fc9efa61e8528e"},
    {"int8:feedback=true", "921fc085fd96737a", 0.5f},
    {"int8:rounding=stochastic,rotate=true", "c977dc0f18744dc8"},
    {"int4:feedback=true", "7eec1d216a216e1f"},
    {"int4:rotate=false,feedback=false", "3fc6b7f2ae05a2e2"},
    {"qsgd", "4b3f2cecb9440f06"},
    {"qsgd:bits=4", "a6266725be5341f1"},
    {"natural", "a6b31cbda90d954e"},
    {"ef_sign", "9aab2874325ae04b"},
    {"ef_sign", "2116db7d79753496", 1, MomentumKind::average},
    {"topk", "6b6a570f5f1e0039"},
    {"topk:density=0.01,feedback=false", "5941cc5edda63851"},
    {"shared_topk", "0ee8cb073f47ee16"},
    {"random_k", "19f94add9ece3c6a"},
    {"powersgd", "494ed12983210449"},
    {"powersgd:rank=3,feedback=false", "c28e8492856e1e1c"},
    {"shared_grid", "4595214beb4f068b"},
    {"sign_vote", "8b020256d4ab268e"},
    {"dgc", "2c4d7c1ed678ed40"},
    {"onebit_adam", "53db194d7b3a4d86", 1, MomentumKind::frozen},
};

/// Three buckets: a single value; small tensors, one of them padded; and matrices of prime extents, which
/// span several segments of a two-shot exchange.
SlotLayout layout_of_all_sizes() {
  return SlotLayout({{"one", {1, 1}},
                     {"padded", {67, 75}, std::make_shared<BackwardsPadded>(67 * 75)},
                     {"bias", {67}},
                     {"prime", {1, 1031}},
                     {"empty", {0, 3}},
                     {"wide", {131, 1543}},
                     {"tall", {2411, 131}}});
}

/// Magnitudes over 20 binary orders, with ties and zeros.
const std::vector<float>& pool() {
  static const std::vector<float> values = [] {
    std::vector<float> all(1 << 19);
    for (std::uint32_t i = 0; i < all.size(); ++i) {
      const std::uint32_t bits = random_bits(7, i);
      const auto digits = static_cast<float>(static_cast<std::int32_t>(bits & 0xffffU) - 0x8000);
      all[i] = i % 97 == 0 ? 0 : digits / static_cast<float>(1 << (bits >> 16) % 21) * 0.01f;
    }
    return all;
  }();
  return values;
}

class ShortRun {
 public:
  ShortRun(World& world, const Case& each)
      : rank_(world.rank()), collectives_(make_collectives(world.transport(600), schedule_named("ring"))) {
    const auto [name, settings] = part_called(compressors(), each.compressor);
    options_.compression.name = name;
    options_.compression.settings = [part = settings](std::string_view) { return part; };
    const auto resumed =
        part_called(compressors(), each.resumed_as ? each.resumed_as : each.compressor).second;
    resumed_settings_ = [resumed](std::string_view) { return resumed; };
    options_.compression.min_elements = 1;
    // A resumed run of that release names it, and so has no stages on several nodes.
    if (world.local_size() < world.size()) options_.compression.algorithm = schedule_named("two_shot");
    options_.compression.residual_decay = each.residual_decay;
    options_.compression.momentum = {.kind = each.momentum, .share = 0.9f};
    exchange_ = std::make_unique<BucketExchange>(layout_, *collectives_, options_);
  }

  std::uint64_t hash() {
    step(0.1f);
    step(0.1f, std::numeric_limits<float>::quiet_NaN());
    step(0.3f);
    resume();
    step(0);
    step(0.1f, std::numeric_limits<float>::infinity());
    step(0.07f);
    for (const auto& [key, entry] : state().entries)
      add({reinterpret_cast<const float*>(entry.bytes.data()), entry.bytes.size() / sizeof(float)});
    return hash_;
  }

 private:
  /// A `poison` in the middle of rank 0's gradients rejects the step, whose sums are undefined.
  void step(float rate, float poison = 0) {
    const std::span<float> gradients = gradients_.span.as<float>();
    for (const Slot& slot : layout_.slots()) {
      const auto first =
          pool().begin() + std::int64_t{1009} * step_ + std::int64_t{30011} * rank_ + slot.offset % 4999;
      write_slot(slot, gradients_.span, {first, static_cast<std::size_t>(slot.shape.count())});
    }
    const std::int32_t skip = poison != 0 ? 1 : 0;
    if (skip != 0 && rank_ == 0) gradients[gradients.size() / 2] = poison;
    exchange_->begin(gradients_.span, {.step = step_++, .rate = rate, .scale = 0.3f});
    exchange_->complete(static_cast<int>(layout_.slots().size()), compute_->record());
    exchange_->finish(*compute_);
    exchange_->compression().accept_unless(&skip, *compute_);
    compute_->synchronize();
    EXPECT_EQ(exchange_->compression().nonfinite().as<std::int64_t>()[0], rank_ == 0 ? skip : 0);
    if (skip == 0) add(gradients);
  }

  [[nodiscard]] StateMap state() const {
    StateMap map;
    StateWriter writer(map);
    exchange_->compression().save(writer);
    return map;
  }
  void resume() {
    const StateMap saved = state();
    options_.compression.settings = resumed_settings_;
    exchange_ = std::make_unique<BucketExchange>(layout_, *collectives_, options_);
    EXPECT_TRUE(exchange_->compression().load(StateReader(saved)));
  }
  void add(std::span<const float> values) { hash_ = hash_floats(values, hash_); }

  int rank_;
  std::function<Options(std::string_view)> resumed_settings_;
  std::int64_t step_ = 0;
  std::uint64_t hash_ = 0;
  SlotLayout layout_ = layout_of_all_sizes();
  FlatArray gradients_ = make_array(Device{}, Dtype::f32, layout_.stored_count());
  ExchangeOptions options_{.bucket_bytes = 2100000, .first_bucket_bytes = 1};
  std::unique_ptr<Collectives> collectives_;
  std::unique_ptr<Stream> compute_ = make_stream(Device{});
  std::unique_ptr<BucketExchange> exchange_;
};

std::string hash_on(const std::vector<Topology>& jobs, const Case& each) {
  std::atomic<std::uint64_t> sum = 0;
  for (const Topology& job : jobs)
    run_ranks_as_threads(job, [&](World& world) { sum += ShortRun(world, each).hash(); });
  return hash_text(sum);
}

TEST(ReleasedBits, every_compressor_on_2_and_3_ranks) {
  for (const Case& each : kCases) EXPECT_EQ(hash_on({2, 3}, each), each.hash) << each.compressor;
}

TEST(ReleasedBits, int4_continues_a_state_with_residuals_unless_told_to_normalise) {
  Case stored = kCases[6];
  stored.resumed_as = "int4";
  EXPECT_EQ(hash_on({2, 3}, stored), stored.hash);
  stored.resumed_as = "int4:normalise=true";
  EXPECT_NE(hash_on({2, 3}, stored), stored.hash);
}

TEST(ReleasedBits, do_not_depend_on_the_nodes_of_the_ranks) {
  const std::vector<Topology> jobs{Topology(std::vector{0, 1}), Topology(std::vector{0, 0, 1})};
  for (const Case& each : std::span(kCases).first(7))
    EXPECT_EQ(hash_on(jobs, each), each.hash) << each.compressor;
}

}  // namespace
}  // namespace lockstep::comm::compress::compress_released_test
