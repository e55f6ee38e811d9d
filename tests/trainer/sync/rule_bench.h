// A rule of synchronisation on one rank, with all that a step engine gives it, but gradients made by the
// test: those of a quadratic loss, for which the laws of rules hold exactly.
#pragma once

#include <functional>
#include <memory>
#include <vector>

#include "comm/worlds.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/setup/parts.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {

class RuleBench {
 public:
  /// Collective. Plain SGD on a small multi-layer perceptron, whose values all begin as `start`.
  RuleBench(comm::World& world, const std::string& data, const Overrides& overrides, float start);
  ~RuleBench();

  /// One step on the loss curvature / 2 * (x - target)^2 of every value x. Blocks.
  void step(float rate, float curvature, float target = 0);
  /// Goes on with a later step number, as if so many steps had never been.
  void leave_out(std::int64_t steps) noexcept { step_ += steps; }
  /// The first value of the model; all are equal.
  [[nodiscard]] float value() const;
  [[nodiscard]] ParameterStore& store() noexcept { return replica_.store(); }
  [[nodiscard]] comm::BucketExchange& exchange() noexcept { return exchange_; }
  [[nodiscard]] StepReduction& agreement() noexcept { return agreement_; }
  [[nodiscard]] Synchroniser& rule() const noexcept { return *rule_; }
  /// Called when losses of a step are on their way and gradients are not.
  std::function<void()> before_gradients;

 private:
  Config config_;
  std::unique_ptr<data::Dataset> data_;
  BatchPlan plan_;
  std::unique_ptr<data::Loader> loader_;
  std::unique_ptr<comm::Collectives> collectives_;
  GraphReplica replica_;
  std::unique_ptr<Optimizer> optimizer_;
  std::unique_ptr<Stream> compute_;
  StepOptions options_;
  StepContext site_;
  comm::BucketExchange exchange_;
  StepReduction agreement_;
  ModelUpdate model_;
  std::unique_ptr<Synchroniser> rule_;
  std::int64_t step_ = 0;
};

/// Runs `body` on as many ranks as threads.
void on_benches(int ranks, const Overrides& overrides, const std::function<float(int)>& start,
                const std::function<void(RuleBench&, int rank)>& body);

}  // namespace lockstep::trainer
