// Where a step of GPT-2 124M spends its time, for people: `test_models_cuda
// --gtest_also_run_disabled_tests --gtest_filter=Speed*`.
#include <cstdio>
#include <functional>
#include <memory>

#include "../model_support.h"
#include "analysis/bench/bench_step.h"
#include "core/cuda/cuda.h"
#include "gpu.h"
#include "models/ops/cuda/fp8.h"
#include "models/ops/cuda/stopwatch.h"

namespace lockstep::models::testing::speed_test {
namespace {

void print_step(bool tune) {
  const Graph graph = graph_of("gpt2", {{"size", "124M"}, {"dropout", "0"}}, tokens(1024, 50257), 32);
  const auto backend = make_backend("cuda", {.compute = Dtype::bf16, .tune = tune, .sum = {}});
  const bench::StepBench bench =
      bench::bench_step(graph, *backend, {.compute = Dtype::bf16, .rounds = 5, .repetitions = 2});
  std::printf("%s%.0f tokens/s without the update\n", table_of(bench).c_str(),
              32 * 1024 / (bench.forward_s + bench.backward_s));
}

TEST(Speed, DISABLED_gpt2_124m) {
  LOCKSTEP_NEEDS_GPU();
  print_step(false);
}
TEST(Speed, DISABLED_gpt2_124m_tuned) {
  LOCKSTEP_NEEDS_GPU();
  print_step(true);
}

/// Times what makes fp8 operands of activations as wide as those of GPT-2's feed-forward part.
class Fp8Speed {
 public:
  void print(const char* what, double bytes, const std::function<void(const cuda::On&)>& enqueue) {
    const cuda::On on{device_, lockstep::cuda::native(*stream_)};
    constexpr int kTimes = 20;
    enqueue(on);
    cuda::Stopwatch watch(on.stream);
    for (int i = 0; i < kTimes; ++i) enqueue(on);
    const double seconds = watch.stop_s() / kTimes;
    std::printf("%-28s %7.1f us, %5.0f GB/s\n", what, 1e6 * seconds, 1e-9 * bytes / seconds);
  }
  void run() {
    const double bytes = static_cast<double>(kRows.count * kRows.width);
    cuda::fill_noise(x_.data(), Dtype::bf16, kRows.count * kRows.width, device_,
                     lockstep::cuda::native(*stream_));
    cuda::Fp8Copy copy{.x = x_.data(),
                       .rows = kRows,
                       .format = cuda::Fp8::e4m3,
                       .scale = static_cast<cuda::Fp8Scale*>(scale_.data()),
                       .same = same_.data()};
    print("as it lies", 3 * bytes, [&](const cuda::On& on) { to_fp8(copy, on); });
    copy.transposed = turned_.data();
    print("and transposed", 4 * bytes, [&](const cuda::On& on) { to_fp8(copy, on); });
    copy.activation = {Activation::gelu_tanh};
    print("behind GELU", 4 * bytes, [&](const cuda::On& on) { to_fp8(copy, on); });
    copy.seen = x_.data();
    print("with its slope", 6 * bytes, [&](const cuda::On& on) { to_fp8(copy, on); });
    const Rows little{16, 16};
    copy.rows = little;
    print("the least", 0, [&](const cuda::On& on) { to_fp8(copy, on); });
    print("transposition alone", 2 * bytes, [&](const cuda::On& on) {
      cuda::transpose_fp8(x_.data(), 2 * kRows.width, kRows, turned_.data(), on);
    });
  }

 private:
  static constexpr Rows kRows{32768, 3072};
  static constexpr std::size_t kBytes = std::size_t{32} * 1024 * 3072;
  Device device_{DeviceKind::cuda, 0};
  std::unique_ptr<Stream> stream_ = make_stream(device_, {});
  Memory x_ = allocate(device_, 2 * kBytes), same_ = allocate(device_, kBytes),
         turned_ = allocate(device_, kBytes), scale_ = allocate(device_, sizeof(cuda::Fp8Scale));
};
TEST(Speed, DISABLED_fp8_copies) {
  LOCKSTEP_NEEDS_GPU();
  Fp8Speed().run();
}

}  // namespace
}  // namespace lockstep::models::testing::speed_test
