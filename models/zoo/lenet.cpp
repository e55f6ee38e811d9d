// LeNet-5 (LeCun et al., 1998) in its usual modern form: ReLU, max pooling, no partial connections. 28 x 28
// images are padded to the paper's 32 x 32.
#include <spdlog/fmt/fmt.h>

#include "models/zoo/blocks.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

class LeNet final : public Model {
 public:
  void build(GraphBuilder& builder, const Task& task) const override {
    expect_images(task, "lenet");
    const std::int64_t outputs = outputs_per_sample(task, "lenet");
    const std::int64_t padding = task.input[1] < 32 ? 2 : 0;
    int x = builder.input(task.input, task.input_dtype);
    x = stage(builder, x, 1, 6, padding);
    x = stage(builder, x, 2, 16, 0);
    x = flatten(builder, x);
    x = relu(builder, linear(builder, x, "fc1", 120), "relu3");
    x = relu(builder, linear(builder, x, "fc2", 84), "relu4");
    builder.predict(linear(builder, x, "fc3", outputs));
  }

 private:
  static int stage(GraphBuilder& builder, int x, int number, std::int64_t channels, std::int64_t padding) {
    const Init init = uniform_fan_in(builder.shape(x)[1] * 5 * 5);
    const Conv2d conv{.out_channels = channels, .kernel = {5, 5}, .padding = {padding, padding}};
    x = builder.conv2d(x, fmt::format("conv{}", number), conv, init, init);
    x = relu(builder, x, fmt::format("relu{}", number));
    return builder.apply(MaxPool{}, {x}, fmt::format("pool{}", number));
  }
};

}  // namespace

const Registry<Model>::Row kLenetModelRow{
    "lenet", "LeNet-5: two 5x5 convolutions and three linear layers", {}, Registry<Model>::construct<LeNet>};

}  // namespace lockstep::models
