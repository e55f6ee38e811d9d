#include "block.h"

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <vector>

#include "fiber.h"

namespace emulated_gpu {

thread_local constinit const Position* position = nullptr;

namespace {

enum class State : std::uint8_t { running, at_warp, at_block, done };

/// A GPU thread. Its fiber runs one thread after another.
struct Lane {
  Position where;
  State state = State::done;
  unsigned mask = 0;  ///< whom it waits for
  std::uint64_t brought = 0;
  std::unique_ptr<Fiber> fiber;

  void wait(State as) {
    state = as;
    fiber->suspend();
  }
};

class Block {
 public:
  void run(const Position& first, const std::function<void()>& body) {
    body_ = &body;
    const dim3 size = first.threads;
    count_ = size.x * size.y * size.z;
    while (lanes_.size() < count_) lanes_.push_back(make_lane());
    for (unsigned i = 0; i < count_; ++i) {
      lanes_[i]->where = first;
      lanes_[i]->where.thread = {i % size.x, i / size.x % size.y, i / size.x / size.y};
      lanes_[i]->state = State::running;
    }
    while (!all_done()) {
      for (unsigned warp = 0; warp < count_; warp += kWarp) run_warp(warp);
      open_barrier();
    }
  }

  const Brought& meet_warp(unsigned mask, std::uint64_t mine) {
    Lane& lane = *now_;
    lane.mask = mask;
    lane.brought = mine;
    lane.wait(State::at_warp);
    return brought_[number_of(lane) / kWarp];
  }
  bool meet_block(bool mine) {
    Lane& lane = *now_;
    lane.brought = mine ? 1 : 0;
    lane.wait(State::at_block);
    return any_;
  }
  void* shared(std::size_t bytes) {
    if (shared_.size() * sizeof(uint4) < bytes) shared_.resize(bytes / sizeof(uint4) + 1);
    return shared_.data();
  }

 private:
  std::unique_ptr<Lane> make_lane() {
    auto lane = std::make_unique<Lane>();
    lane->fiber = std::make_unique<Fiber>([this, me = lane.get()] {
      while (true) {
        (*body_)();
        me->wait(State::done);
      }
    });
    return lane;
  }
  static unsigned number_of(const Lane& lane) {
    const uint3 at = lane.where.thread;
    return (at.z * lane.where.threads.y + at.y) * lane.where.threads.x + at.x;
  }
  void resume(Lane& lane) {
    now_ = &lane;
    position = &lane.where;
    lane.fiber->resume();
  }

  [[nodiscard]] bool all_done() const {
    for (unsigned i = 0; i < count_; ++i)
      if (lanes_[i]->state != State::done) return false;
    return true;
  }

  /// Until each of its lanes is done or waits for the block.
  void run_warp(unsigned first) {
    const unsigned end = std::min(first + kWarp, count_);
    brought_.resize(lanes_.size() / kWarp + 1);
    bool waits = true;
    while (waits) {
      for (unsigned i = first; i < end; ++i)
        if (lanes_[i]->state == State::running) resume(*lanes_[i]);
      waits = false;
      bool met = false;
      for (unsigned i = first; i < end; ++i) {
        if (lanes_[i]->state != State::at_warp) continue;
        waits = true;
        met = let_go(first, end, lanes_[i]->mask) || met;
      }
      if (waits && !met) fail("lanes of a warp wait for others that went another way", first);
    }
  }
  /// Lets the lanes of `mask` go on when all of them have come that still run.
  bool let_go(unsigned first, unsigned end, unsigned mask) {
    const auto meant = [&](unsigned i) {
      return (mask >> (i - first) & 1U) != 0 && lanes_[i]->state != State::done;
    };
    for (unsigned i = first; i < end; ++i)
      if (meant(i) && (lanes_[i]->state != State::at_warp || lanes_[i]->mask != mask)) return false;
    for (unsigned i = first; i < end; ++i) {
      if ((mask >> (i - first) & 1U) == 0) continue;
      brought_[first / kWarp][i - first] = meant(i) ? lanes_[i]->brought : 0;
      if (meant(i)) lanes_[i]->state = State::running;
    }
    return true;
  }
  void open_barrier() {
    any_ = false;
    for (unsigned i = 0; i < count_; ++i) any_ = any_ || (waits_for_block(i) && lanes_[i]->brought != 0);
    for (unsigned i = 0; i < count_; ++i)
      if (waits_for_block(i)) lanes_[i]->state = State::running;
  }
  [[nodiscard]] bool waits_for_block(unsigned lane) const { return lanes_[lane]->state == State::at_block; }

  [[noreturn]] void fail(const char* what, unsigned lane) const {
    const Position& at = lanes_[lane]->where;
    std::fprintf(stderr, "emulated GPU: %s (block %u, threads from %u on)\n", what, at.block.x, lane);
    std::abort();
  }

  const std::function<void()>* body_ = nullptr;
  Lane* now_ = nullptr;
  unsigned count_ = 0;
  std::vector<std::unique_ptr<Lane>> lanes_;
  std::vector<Brought> brought_;  ///< by warp
  std::vector<uint4> shared_;
  bool any_ = false;
};

Block& block() {
  thread_local Block own;
  return own;
}

}  // namespace

void run_grid(dim3 blocks, dim3 threads, std::size_t shared_bytes, const std::function<void()>& body) {
  static_cast<void>(block().shared(shared_bytes));
  Position at{.threads = threads, .blocks = blocks};
  for (at.block.z = 0; at.block.z < blocks.z; ++at.block.z)
    for (at.block.y = 0; at.block.y < blocks.y; ++at.block.y)
      for (at.block.x = 0; at.block.x < blocks.x; ++at.block.x) block().run(at, body);
}

void* dynamic_shared_memory() { return block().shared(0); }

const Brought& meet_warp(unsigned mask, std::uint64_t mine) { return block().meet_warp(mask, mine); }
bool meet_block(bool mine) { return block().meet_block(mine); }

}  // namespace emulated_gpu
