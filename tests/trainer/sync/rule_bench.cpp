#include "tests/trainer/sync/rule_bench.h"

#include "core/vector/vector.h"
#include "tests/support/thread_world.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/device/backends.h"

namespace lockstep::trainer {

namespace {

Config bench_config(const std::string& data, const Overrides& overrides) {
  Overrides all{"model.name=mlp", "model.mlp.hidden=[2]", "optimizer.sgd.momentum=0",
                "optimizer.sgd.weight_decay=0"};
  all.insert(all.end(), overrides.begin(), overrides.end());
  return tiny_config(data, "images", all);
}

}  // namespace

RuleBench::RuleBench(comm::World& world, const std::string& data, const Overrides& overrides, float start)
    : config_(bench_config(data, overrides)),
      data_(open_dataset(config_)),
      plan_(plan_of(config_, *data_, world.rank(), world.size())),
      loader_(open_training_loader(config_, training_source(config_, *data_), plan_, Device{})),
      collectives_(connect(config_, world, Device{}, make_schedule(config_, Device{}, true))),
      replica_(config_, training_source(config_, *data_).samples(),
               module_options(config_, Device{}, plan_.microbatch, true)),
      optimizer_(optimizers().create("sgd", config_.part("optimizer"), replica_.store().layout(), Device{})),
      compute_(make_stream(Device{})),
      options_(step_options(config_, plan_, Device{})),
      site_{replica_, *collectives_, *compute_, *device_kernels(Device{}).step},
      exchange_(replica_.store().layout(), *collectives_, options_.exchange),
      agreement_(site_, options_.rule),
      model_(site_, *optimizer_, agreement_, options_),
      rule_(make_synchroniser(options_, site_, exchange_, agreement_, model_)) {
  vector::fill(replica_.store().values(), start, *compute_);
  rule_->load(StateReader(StateMap{}));  // some rules copied the model when they were made
  model_.begin();
  compute_->synchronize();
}

RuleBench::~RuleBench() { compute_->synchronize(); }

void RuleBench::step(float rate, float curvature, float target) {
  const FlatSpan values = replica_.store().values(), gradients = replica_.store().gradients();
  const float mean = 1.0f / static_cast<float>(rule_->averaged_microbatches());
  const auto microbatches = static_cast<float>(options_.microbatches);
  agreement_.open({.step = step_, .rate = rate, .mean = mean}, {});
  rule_->begin({.step = step_, .rate = rate, .scale = mean});
  agreement_.begin_losses(agreement_.statistics(), true);
  rule_->losses_ready();
  if (before_gradients) before_gradients();
  vector::fill(gradients, -target, *compute_);
  vector::add(values, gradients, *compute_);
  vector::scale(curvature * microbatches, gradients, *compute_);
  rule_->gradients_ready(static_cast<int>(replica_.store().layout().slots().size()), compute_->record());
  rule_->update();
  compute_->synchronize();
  ++step_;
}

float RuleBench::value() const { return static_cast<const float*>(replica_.store().values().data)[0]; }

void on_benches(int ranks, const Overrides& overrides, const std::function<float(int)>& start,
                const std::function<void(RuleBench&, int rank)>& body) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
    RuleBench bench(world, scratch.path(), overrides, start(world.rank()));
    body(bench, world.rank());
  });
}

}  // namespace lockstep::trainer
