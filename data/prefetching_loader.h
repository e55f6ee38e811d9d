// A loader whose worker threads read ahead. They claim microbatches in order and fill a ring of buffers; a
// buffer is reused LoaderOptions::keep calls after next() returned it.
#pragma once

#include <condition_variable>
#include <exception>
#include <mutex>
#include <thread>

#include "data/read_order.h"
#include "data/source.h"

namespace lockstep::data {

/// Writes the picked samples into one dense array per feature.
using BatchReader = std::function<void(const Pick&, std::span<std::byte* const> tensors)>;

/// Global shuffling of `samples` samples.
[[nodiscard]] SamplerOptions sampler_options(std::int64_t samples, const LoaderOptions& options);

class PrefetchingLoader : public Loader {
 public:
  /// Starts one thread per reader.
  PrefetchingLoader(std::span<const Feature> features, const Sampler& sampler, const LoaderOptions& options,
                    const std::vector<BatchReader>& readers);
  PrefetchingLoader(const PrefetchingLoader&) = delete;
  PrefetchingLoader& operator=(const PrefetchingLoader&) = delete;
  ~PrefetchingLoader() override;

  const Microbatch& next() final;
  const Microbatch* peek(std::int64_t ahead) final;
  void seek(std::int64_t step) final;
  void clear() final;
  void append(std::int64_t first, std::int64_t count) final;
  [[nodiscard]] double waited_s() const final;
  [[nodiscard]] std::string tail_note() const final { return sampler_.tail_note(); }

 private:
  enum class State : std::uint8_t { filling, ready, failed };
  static constexpr std::uint64_t kUnclaimed = ~std::uint64_t{0};

  /// Holds one microbatch. `turn` counts the shard's microbatches since the last seek.
  struct Buffer {
    std::uint64_t turn = kUnclaimed;
    State state = State::filling;
    Microbatch microbatch;
    std::vector<Memory> memory;
    std::vector<std::byte*> tensors;
    std::exception_ptr failure;
  };

  void add_tensor(Buffer& buffer, const Feature& feature) const;
  const Buffer& await(std::uint64_t turn, std::unique_lock<std::mutex>& hold);
  [[nodiscard]] bool may_claim() const;
  void work(const BatchReader& read);
  bool fill(Buffer& buffer, std::int64_t index, const BatchReader& read);
  /// Discards all buffers and applies `change` to the order.
  void restart(const std::function<void()>& change);

  LoaderOptions options_;
  Sampler sampler_;
  int keep_;

  mutable std::mutex lock_;  ///< guards the following; a buffer being filled belongs to its worker
  std::condition_variable changed_;
  std::vector<Buffer> buffers_;
  std::uint64_t turn_ = 0;     ///< the microbatch that next() returns
  std::uint64_t claimed_ = 0;  ///< the microbatch that the next free worker fills
  ReadOrder order_;
  int busy_ = 0;         ///< workers that are filling a buffer
  bool paused_ = false;  ///< seek() is waiting for them
  bool stop_ = false;
  double waited_s_ = 0;
  std::vector<std::thread> workers_;
};

}  // namespace lockstep::data
