// A BucketExchange with its own gradient array and connection. Ranks may start buckets at different points
// of their programs, so starting one never blocks the caller or the GPU. lockstep/collectives.h has the
// contracts.
#pragma once

#include <memory>
#include <vector>

#include "api/collectives/communicator.h"
#include "comm/exchange.h"
#include "include/lockstep/collectives.h"

namespace lockstep::api {

class GradientExchange {
 public:
  /// Collective. `number` counts the exchanges of `ranks`, which must outlive it. Create and destroy it
  /// within Communicator::in_order().
  GradientExchange(Communicator& ranks, int number, const SlotLayout& layout, Device device,
                   const Config& config);
  GradientExchange(const GradientExchange&) = delete;
  GradientExchange& operator=(const GradientExchange&) = delete;
  ~GradientExchange() { order_->remove_queue(number_); }

  [[nodiscard]] Device device() const noexcept { return device_; }
  [[nodiscard]] const lockstep_exchange_info& info() const noexcept { return info_; }
  [[nodiscard]] std::int64_t bytes_sent() const noexcept { return collectives_->traffic().bytes; }
  void ready(std::int64_t count, float learning_rate);
  void finish();
  void cancel();
  [[nodiscard]] StateMap save();
  void load(const StateMap& state);

 private:
  enum class State { commit, revert };
  void end_step(State state);
  void update_compressors(State state);
  void note_compression(const SlotLayout& layout) const;
  void report_share();

  Communicator& ranks_;
  int number_;
  Device device_;
  std::unique_ptr<comm::Collectives> collectives_;
  FlatArray gradients_, counters_;
  std::vector<float*> addresses_;
  std::vector<std::int64_t> bucket_ends_;
  lockstep_exchange_info info_{};
  comm::StepNumbers numbers_;  ///< with the last learning rate that was not 0
  bool fresh_ = true, in_step_ = false, zero_rate_ = false, share_reported_ = false;
  std::size_t started_ = 0;  ///< buckets of this step
  comm::BucketExchange exchange_;
  std::shared_ptr<LaunchOrder> order_;  ///< its thread owns exchange_ during a step
};

}  // namespace lockstep::api
