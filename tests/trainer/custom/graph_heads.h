// The network of TwoHeads as a graph with two inputs and two heads.
#pragma once

#include "models/graph/graph_module.h"
#include "tests/trainer/custom/custom_run.h"

namespace lockstep::trainer {

class GraphHeads : public CustomRun {
 protected:
  /// Saves the initial weights of TwoHeads, from which the graph starts.
  GraphHeads() { run("start", 1, {kNoUpdate, "train.steps=1"}); }

  Outcome run_graph(const std::string& device, int ranks, bool recompute, std::int64_t width_of_b = 2) {
    module_ = [=](const models::ModuleOptions& options) {
      models::GraphBuilder net(options.microbatch);
      const int a = net.linear(net.input({3}, Dtype::f32, "a"), "a", {8, false}, {});
      const int b = net.linear(net.input({width_of_b}, Dtype::f32, "b"), "b", {8, false}, {});
      const int hidden = net.apply(models::Relu{}, {net.apply(models::Add{}, {a, b}, "add")}, "relu");
      net.predict(net.linear(hidden, "kind", {3, false}, {}));
      net.loss(models::SoftmaxCrossEntropy{}, {.name = "kind", .target = "label"});
      net.predict(net.linear(hidden, "size", {1, false}, {}));
      net.loss(models::MeanSquaredError{}, {.name = "size", .target = "value", .weight = 0.25F});
      return std::make_unique<models::GraphModule>("two heads", std::move(net).finish(), options, recompute);
    };
    return run(
        std::to_string(++runs_), ranks,
        {"device=" + device, "train.precision=" + precision_, "init.weights=" + scratch_.file("start")});
  }

  std::string precision_ = "f32";

 private:
  int runs_ = 0;
};

}  // namespace lockstep::trainer
