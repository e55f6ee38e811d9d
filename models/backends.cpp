// The table of backends, and what backends share.
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cassert>
#include <chrono>

#include "core/error.h"
#include "models/ops/cpu/backend.h"
#ifdef LOCKSTEP_WITH_CUDA
#include "models/ops/cuda/backend.h"
#include "models/ops/cuda/versions.h"
#endif
#include "models/ops/kernel.h"
#include "models/ops/reference/backend.h"
#include "models/versions.h"

namespace lockstep::models {
namespace {

struct Row {
  std::string_view name;
  std::unique_ptr<Backend> (*make)(const BackendOptions&);
};

constexpr std::array kBackends{
    Row{"cpu", make_cpu_backend},
#ifdef LOCKSTEP_WITH_CUDA
    Row{"cuda", make_cuda_backend},
#endif
    Row{"reference", make_reference_backend<float>},
};

/// The mean in double, so that it does not depend on how rows are grouped.
template <class T>
double mean_of_counted(const T* losses, std::int64_t count, const double* divisor) {
  double sum = 0;
  std::int64_t counted = 0;
  for (std::int64_t i = 0; i < count; ++i) {
    if (losses[i] == static_cast<T>(kIgnoredRow)) continue;
    sum += static_cast<double>(losses[i]);
    ++counted;
  }
  const double total = divisor != nullptr ? *divisor : static_cast<double>(counted);
  return total == 0 ? 0 : sum / total;
}

}  // namespace

void Backend::cut(const StoredImages& /*images*/, const ImageView* /*views*/, const TensorLayout& /*layout*/,
                  void* /*stored*/, Stream& /*stream*/) {
  throw Error(Fault::internal, "backend '" + std::string(name()) + "' cannot crop stored images");
}

void Backend::add_mean_loss(const void* losses, const TensorLayout& layout, const double* divisor, float* sum,
                            Stream& stream) {
  assert(!layout.storage && (layout.dtype == Dtype::f32 || layout.dtype == Dtype::f64));
  stream.host([=, count = layout.shape.count(), wide = layout.dtype == Dtype::f64] {
    const double mean = wide ? mean_of_counted(static_cast<const double*>(losses), count, divisor)
                             : mean_of_counted(static_cast<const float*>(losses), count, divisor);
    *sum += static_cast<float>(mean);
  });
}

double Backend::seconds_of(const std::function<void()>& enqueue, Stream& stream) {
  using Clock = std::chrono::steady_clock;
  Clock::time_point begin, end;
  stream.host([&] { begin = Clock::now(); });
  enqueue();
  stream.host([&] { end = Clock::now(); });
  stream.synchronize();
  return std::chrono::duration<double>(end - begin).count();
}

std::unique_ptr<Backend> make_backend(std::string_view name, const BackendOptions& options) {
  for (const Row& row : kBackends)
    if (row.name == name) return row.make(options);
  throw Error(Fault::config, fmt::format("unknown backend '{}'", name),
              fmt::format("use one of: {}", fmt::join(backend_names(), ", ")));
}

std::vector<std::pair<std::string, std::string>> cuda_libraries() {
#ifdef LOCKSTEP_WITH_CUDA
  return cuda_backend_libraries();
#else
  return {};
#endif
}

bool lacks_cudnn() {
  return std::ranges::count(cuda_libraries(), std::pair<std::string, std::string>{"cuDNN", "no"}) > 0;
}

Error missing_cudnn() {
  return {
      Fault::device, "this build has no cuDNN, which built-in convolutions and attention need on GPUs",
      "install cuDNN 9 and its frontend and rebuild (docs/guides/install.md), use a PyTorch model, or set "
      "device=cpu"};
}

std::vector<std::string_view> backend_names() {
  std::vector<std::string_view> names;
  for (const Row& row : kBackends) names.push_back(row.name);
  return names;
}

}  // namespace lockstep::models
