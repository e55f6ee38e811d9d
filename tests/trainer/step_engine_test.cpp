// What a step engine leaves on its compute stream.
#include <gtest/gtest.h>

#include <chrono>
#include <memory>
#include <thread>

#include "comm/worlds.h"
#include "core/error.h"
#include "tests/support/tiny_run.h"
#include "tests/support/untouched_stream.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/run/step_engine.h"

namespace lockstep::trainer::step_engine_test {
namespace {

/// A lone rank on the tiny images, ready to make engines.
struct Bench {
  explicit Bench(const Overrides& overrides)
      : config((write_tiny_images(scratch.path() + "/images.h5"),
                tiny_config(scratch.path(), "images", overrides))),
        data(open_dataset(config)),
        plan(plan_of(config, *data, 0, 1)),
        loader(open_training_loader(config, training_source(config, *data), plan, Device{})),
        collectives(connect(config, *world, Device{}, make_schedule(config, Device{}, true))),
        replica(config, training_source(config, *data).samples(),
                module_options(config, Device{}, plan.microbatch, true)),
        optimizer(optimizers().create("sgd", config.part("optimizer"), replica.store().layout(), Device{})) {}

  ScratchDirectory scratch;
  Config config;
  std::unique_ptr<comm::World> world = comm::make_self_world();
  std::unique_ptr<data::Dataset> data;
  BatchPlan plan;
  std::unique_ptr<data::Loader> loader;
  std::unique_ptr<comm::Collectives> collectives;
  GraphReplica replica;
  std::unique_ptr<Optimizer> optimizer;
};

/// As when the loader throws while a step is on its way: nobody collects it.
TEST(StepEngine, goes_when_the_compute_stream_needs_it_no_more) {
  Bench bench({});
  const auto compute = make_stream(Device{});
  auto engine = std::make_unique<StepEngine>(bench.replica, *bench.optimizer, *bench.collectives,
                                             step_options(bench.config, bench.plan, Device{}), *compute);
  engine->enqueue(0, 0.1f, *bench.loader);
  compute->host([] { std::this_thread::sleep_for(std::chrono::milliseconds(200)); });
  const Event end_of_work = compute->record();
  engine.reset();
  EXPECT_TRUE(end_of_work.complete());
}

/// Powers of two change no bits in f32.
TEST(StepEngine, residuals_of_compression_do_not_depend_on_the_loss_scale) {
  const auto trained = [](const LossScaling& scaling) {
    Bench bench({"compress={name: topk, min_elements: 1, exact_steps: 0}"});
    const auto compute = make_stream(Device{});
    StepOptions options = step_options(bench.config, bench.plan, Device{});
    options.rule.scaling = scaling;
    StepEngine engine(bench.replica, *bench.optimizer, *bench.collectives, options, *compute);
    for (int step = 0; step < 3; ++step) {
      engine.enqueue(step, 0.1f, *bench.loader);
      EXPECT_FALSE(engine.collect().skipped);
    }
    return bench.replica.store().parameter_hash();
  };
  EXPECT_EQ(trained({.dynamic = true, .grow_after = 1, .unscale_early = true}), trained({}));
  EXPECT_NE(trained({.dynamic = true, .grow_after = 1}), trained({}));
}

TEST(StepEngine, goes_without_a_word_when_its_work_has_failed) {
  Bench bench({});
  const auto compute = make_stream(Device{});
  compute->fail(Error(Fault::device, "the device is gone"));
  StepEngine engine(bench.replica, *bench.optimizer, *bench.collectives,
                    step_options(bench.config, bench.plan, Device{}), *compute);
  engine.enqueue(0, 0.1f, *bench.loader);
}

TEST(StepEngine, that_is_refused_has_enqueued_nothing) {
  Bench bench({"train.ema=0.9"});
  UntouchedStream compute;  // its work would run when the arrays are gone
  StepOptions options = step_options(bench.config, bench.plan, Device{});
  options.record = StepOptions::Record::always;
  EXPECT_THROW(StepEngine(bench.replica, *bench.optimizer, *bench.collectives, options, compute), Error);
}

}  // namespace
}  // namespace lockstep::trainer::step_engine_test
