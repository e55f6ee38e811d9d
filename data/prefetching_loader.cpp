#include "data/prefetching_loader.h"

#include <algorithm>
#include <chrono>

#include "core/device/stored_images.h"
#include "core/error.h"

namespace lockstep::data {

SamplerOptions sampler_options(std::int64_t samples, const LoaderOptions& options) {
  return {.samples = samples,
          .microbatch = options.microbatch,
          .shard = options.shard,
          .tail = options.tail,
          .train = options.train,
          .seed = options.seed,
          .subset = options.subset};
}

PrefetchingLoader::PrefetchingLoader(std::span<const Feature> features, const Sampler& sampler,
                                     const LoaderOptions& options, const std::vector<BatchReader>& readers)
    : options_(options),
      sampler_(sampler),
      keep_(std::max(1, options.keep)),
      buffers_(static_cast<std::size_t>(keep_ + std::max(1, options.prefetch))),
      order_(options.shard) {
  for (Buffer& buffer : buffers_)
    for (const Feature& feature : features) add_tensor(buffer, feature);
  for (const BatchReader& reader : readers) workers_.emplace_back([this, reader] { work(reader); });
}

void PrefetchingLoader::add_tensor(Buffer& buffer, const Feature& feature) const {
  const StoredImages* images = buffer.tensors.empty() ? options_.images.get() : nullptr;
  const std::size_t sample_bytes =
      images != nullptr ? sizeof(ImageView)
                        : static_cast<std::size_t>(feature.shape.count()) * size_of(feature.dtype);
  const std::size_t bytes = sample_bytes * static_cast<std::size_t>(options_.microbatch);
  void* data =
      buffer.memory.emplace_back(options_.allocate ? options_.allocate(bytes) : allocate({}, bytes)).data();
  buffer.tensors.push_back(static_cast<std::byte*>(data));
  std::vector<std::int64_t> extents{options_.microbatch};
  for (const std::int64_t extent : feature.shape.extents()) extents.push_back(extent);
  buffer.microbatch.tensors.push_back({feature.name, feature.dtype, Shape(extents), data, images});
}

PrefetchingLoader::~PrefetchingLoader() {
  {
    const std::scoped_lock hold(lock_);
    stop_ = true;
  }
  changed_.notify_all();
  for (auto& worker : workers_) worker.join();
}

const Microbatch& PrefetchingLoader::next() {
  std::unique_lock hold(lock_);
  const Buffer& buffer = await(turn_, hold);
  if (buffer.state == State::failed) std::rethrow_exception(buffer.failure);
  ++turn_;
  hold.unlock();
  changed_.notify_all();
  return buffer.microbatch;
}

const Microbatch* PrefetchingLoader::peek(std::int64_t ahead) {
  if (ahead + keep_ >= std::ssize(buffers_))
    throw Error(Fault::internal, "peek beyond the prefetched microbatches");
  std::unique_lock hold(lock_);
  const Buffer& buffer = await(turn_ + static_cast<std::uint64_t>(ahead), hold);
  return buffer.state == State::failed ? nullptr : &buffer.microbatch;
}

void PrefetchingLoader::seek(std::int64_t step) {
  restart([&] { order_.seek(step); });
}

void PrefetchingLoader::clear() {
  restart([&] { order_.clear(); });
}

void PrefetchingLoader::append(std::int64_t first, std::int64_t count) {
  const std::scoped_lock hold(lock_);
  order_.append(first, count);
  changed_.notify_all();
}

void PrefetchingLoader::restart(const std::function<void()>& change) {
  std::unique_lock hold(lock_);
  paused_ = true;
  changed_.wait(hold, [&] { return busy_ == 0; });
  change();
  turn_ = claimed_ = 0;
  paused_ = false;
  for (Buffer& buffer : buffers_) buffer.turn = kUnclaimed;
  hold.unlock();
  changed_.notify_all();
}

double PrefetchingLoader::waited_s() const {
  const std::scoped_lock hold(lock_);
  return waited_s_;
}

const PrefetchingLoader::Buffer& PrefetchingLoader::await(std::uint64_t turn,
                                                          std::unique_lock<std::mutex>& hold) {
  if (turn >= claimed_ && !order_.has(static_cast<std::int64_t>(turn - claimed_)))
    throw Error(Fault::internal, "read beyond the queued microbatches");
  const auto start = std::chrono::steady_clock::now();
  const Buffer& buffer = buffers_[turn % buffers_.size()];
  changed_.wait(hold, [&] { return buffer.turn == turn && buffer.state != State::filling; });
  waited_s_ += std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  return buffer;
}

/// The oldest microbatch that must stay valid was handed out `keep` calls ago.
bool PrefetchingLoader::may_claim() const {
  return !paused_ && order_.has() && claimed_ + static_cast<std::uint64_t>(keep_) < turn_ + buffers_.size();
}

void PrefetchingLoader::work(const BatchReader& read) {
  std::unique_lock hold(lock_);
  while (true) {
    changed_.wait(hold, [&] { return stop_ || may_claim(); });
    if (stop_) return;
    const std::uint64_t turn = claimed_++;
    Buffer& buffer = buffers_[turn % buffers_.size()];
    buffer.turn = turn;
    buffer.state = State::filling;
    buffer.failure = nullptr;
    ++busy_;
    const std::int64_t index = order_.take();
    hold.unlock();
    const bool good = fill(buffer, index, read);
    hold.lock();
    --busy_;
    buffer.state = good ? State::ready : State::failed;
    changed_.notify_all();
  }
}

/// Fills a buffer that nobody else touches; keeps what it throws for next().
bool PrefetchingLoader::fill(Buffer& buffer, std::int64_t index, const BatchReader& read) {
  try {
    const auto pick = sampler_.pick(index / options_.shard.per_step, index % options_.shard.per_step);
    read(pick, buffer.tensors);
    Microbatch& microbatch = buffer.microbatch;
    microbatch.first_position = pick.first_position;
    microbatch.rows = pick.rows;
    microbatch.epoch = pick.epoch;
    microbatch.indices.assign(pick.samples.begin(), pick.samples.begin() + pick.rows);
    return true;
  } catch (...) {
    buffer.failure = std::current_exception();
    return false;
  }
}

}  // namespace lockstep::data
