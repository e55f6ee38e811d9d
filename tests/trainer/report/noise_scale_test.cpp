// The gradient noise scale on a model whose gradient and noise are known, and what it is measured from.
#include "trainer/report/noise_scale.h"
#include "tests/support/thread_world.h"

#include <gtest/gtest.h>

#include <cmath>
#include <mutex>

#include "core/random.h"
#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer::noise_scale_test {
namespace {

constexpr int kDimensions = 20;
constexpr double kGradient = 0.5, kDeviation = 3;  ///< of each dimension: a scale of 9 / 0.25 = 36

/// The gradient of `samples` samples, drawn anew for each index.
std::vector<double> drawn(int samples, std::uint64_t index) {
  const RandomSource random(1, "made gradient", index);
  std::vector<double> gradient(kDimensions);
  for (std::size_t i = 0; i < gradient.size(); ++i)
    gradient[i] = kGradient + kDeviation / std::sqrt(samples) * static_cast<double>(random.normal(i));
  return gradient;
}

double square(const std::vector<double>& gradient) {
  double sum = 0;
  for (const double each : gradient) sum += each * each;
  return sum;
}

/// What `ranks` ranks with 4 samples each estimate from `steps` steps.
std::vector<NoiseScale> measured(int ranks, int steps) {
  std::vector<NoiseScale> estimates;
  std::mutex mutex;
  comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
    comm::Control control(comm::make_collectives(world.transport(60),
                                                 comm::schedules().create("recursive_doubling", Options())));
    NoiseMeter meter(4, std::int64_t{4} * ranks);
    for (int step = 0; step < steps; ++step) {
      std::vector<double> mean(kDimensions);
      double own = 0;
      for (int rank = 0; rank < ranks; ++rank) {
        const auto gradient = drawn(4, static_cast<std::uint64_t>(std::int64_t{step} * ranks + rank));
        if (rank == world.rank()) own = square(gradient);
        for (std::size_t i = 0; i < mean.size(); ++i) mean[i] += gradient[i] / ranks;
      }
      meter.note(own, std::sqrt(square(mean)));
      const auto estimate = meter.estimate(control, step + 1 == steps);
      const std::lock_guard lock(mutex);
      if (estimate && world.rank() == 0) estimates.push_back(*estimate);
    }
  });
  return estimates;
}

TEST(NoiseScale, both_of_its_parts_are_unbiased_on_a_model_with_known_noise) {
  for (const int ranks : {2, 3}) {
    const auto estimates = measured(ranks, 6000);
    ASSERT_EQ(estimates.size(), 60U);
    double gradient = 0, variance = 0;
    for (const NoiseScale& each : estimates) {
      gradient += each.gradient_square / 60;
      variance += each.variance / 60;
    }
    // 6,000 steps leave 1 % of the noise, and 3 % of the gradient, to chance.
    EXPECT_NEAR(gradient, kDimensions * kGradient * kGradient, 0.6) << ranks;
    EXPECT_NEAR(variance, kDimensions * kDeviation * kDeviation, 9) << ranks;
    EXPECT_NEAR(NoiseScale({gradient, variance}).samples(), 36, 5) << ranks;
  }
}

TEST(NoiseScale, short_run_gets_one_estimate_at_its_end) { EXPECT_EQ(measured(2, 7).size(), 1U); }

TEST(NoiseScale, hidden_gradient_gives_an_endless_one) {
  EXPECT_TRUE(std::isinf(NoiseScale({-0.1, 5}).samples()));
  EXPECT_EQ(
      noise_text({-0.1, 5}, 128),
      "gradient noise scale: far above the batch size of 128, so a larger batch would still be efficient");
}

TEST(NoiseScale, text_tells_what_the_batch_costs) {
  EXPECT_EQ(noise_text({2, 768}, 128),
            "gradient noise scale 380 samples (about the critical batch size): a batch size of 128 needs 4.0 "
            "times the minimum number of steps and 1.3 times the minimum number of samples");
}

/// Hears what rank 0's first step measured.
class FirstStep final : public RunLog {
 public:
  void start(const RunFacts& /*facts*/) override {}
  void step(const StepRecord& record) override {
    if (record.result.step == 0) result = record.result;
  }
  void evaluation(std::int64_t /*step*/, const Evaluation& /*found*/, bool /*best*/) override {}
  void checkpoint(std::int64_t /*step*/, const std::string& /*path*/, double /*seconds*/) override {}
  void note(std::string_view /*sentence*/) override {}
  void finish(const RunEnd& /*end*/) override {}
  StepResult result;
};

StepResult first_step(const std::string& directory, const Overrides& overrides, int ranks) {
  const Config config = tiny_config(directory, "images", overrides);
  std::vector<FirstStep> logs(static_cast<std::size_t>(ranks));
  comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
    static_cast<void>(
        train(config, world, logs[static_cast<std::size_t>(world.rank())], {.run_directory = directory}));
  });
  return logs[0].result;
}

/// The first microbatch of a step holds the same samples whatever the step has besides.
TEST(LocalNorm, is_that_of_a_step_with_the_first_microbatch_alone) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const auto square_with = [&](const Overrides& more, int ranks) {
    Overrides overrides{"train.steps=1", "train.epochs=0", "batch.microbatch=4"};
    overrides.insert(overrides.end(), more.begin(), more.end());
    return first_step(scratch.path(), overrides, ranks);
  };
  const float norm = square_with({"batch.global=4"}, 1).gradient_norm;
  const double expected = static_cast<double>(norm) * static_cast<double>(norm);
  for (const int ranks : {1, 2, 4})
    for (const char* reproducible : {"false", "true"}) {
      const StepResult step = square_with(
          {"batch.global=16", "run.noise_scale=true", std::string("train.reproducible=") + reproducible},
          ranks);
      EXPECT_NEAR(step.own_square / expected, 1, 1e-4) << ranks << " ranks, reproducible " << reproducible;
      EXPECT_GT(std::abs(static_cast<double>(step.gradient_norm) / static_cast<double>(norm) - 1), 1e-3);
    }
}

TEST(LocalNorm, is_refused_where_there_is_nothing_to_compare) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const auto train_with = [&](const Overrides& overrides) {
    static_cast<void>(first_step(scratch.path(), overrides, 1));
  };
  expect_error(Fault::config, {"run.noise_scale", "only one"}, [&] {
    train_with({"run.noise_scale=true", "batch.global=4", "batch.microbatch=4"});
  });
  expect_error(Fault::config, {"run.noise_scale", "uncompressed"}, [&] {
    train_with({"run.noise_scale=true", "batch.global=8", "batch.microbatch=4", "compress.name=int8"});
  });
}

}  // namespace
}  // namespace lockstep::trainer::noise_scale_test
