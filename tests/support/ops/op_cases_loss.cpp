// Cases of losses.
#include "tests/support/ops/op_cases.h"

namespace lockstep::models::testing {
namespace {

OpCase loss_on(const std::string& name, const Shape& sample, const OpSpec& loss) {
  return {name, [=](GraphBuilder& b) {
            b.predict(sample.rank() > 2 ? image_behind_parameters(b, sample)
                                        : sequence_behind_parameters(b, sample));
            b.loss(loss);
          }};
}

/// Weights 0.5, 2, 3.5 and so on.
SoftmaxCrossEntropy weighted_loss(std::size_t classes, float smoothing) {
  SoftmaxCrossEntropy loss{.label_smoothing = smoothing, .ignore_index = 3};
  for (std::size_t k = 0; k < classes; ++k)
    loss.class_weights.push_back(0.5F + 1.5F * static_cast<float>(k % 7));
  return loss;
}

/// The random targets lie within a few pixels of the origin, and one row in eight is a box.
OpCase boxes_on(const std::string& name, const Shape& raw, BoxLoss loss) {
  loss.rows = 60;
  return {name, [=](GraphBuilder& b) {
            b.predict(b.apply(BoxDecode{{0.25F, 0.75F, -1}}, {image_behind_parameters(b, raw)}, "boxes"));
            b.loss(loss);
          }};
}

/// A convolution with a bias, and its transpose with the same weight.
OpCase reconstruction_on(const std::string& name, const Shape& sample, std::int64_t channels,
                         std::int64_t kernel, std::int64_t stride) {
  return {name, [=](GraphBuilder& b) {
            const Conv2d conv{channels, {kernel, kernel}, {stride, stride}, {kernel / 2, kernel / 2}};
            const ConvTranspose2d back{.out_channels = sample[0],
                                       .kernel = conv.kernel,
                                       .stride = conv.stride,
                                       .padding = conv.padding,
                                       .output_padding = {(sample[1] - 1) % stride, (sample[2] - 1) % stride},
                                       .bias = false};
            const int code = b.conv2d(b.input(sample, Dtype::f32), "encoder", conv, {});
            b.predict(b.tied_conv_transpose2d(code, "decoder", back, "encoder"));
            b.loss(MeanSquaredError{}, {.target = kInputTensor});
          }};
}

}  // namespace

std::vector<OpCase> loss_cases() {
  std::vector<OpCase> cases{loss_on("cross_entropy_voxels", {5, 2, 3, 2}, SoftmaxCrossEntropy{}),
                            loss_on("weighted_rows", {5}, weighted_loss(5, 0)),
                            loss_on("weighted_tokens_smooth", {4, 65}, weighted_loss(65, 0.2F)),
                            loss_on("weighted_pixels_smooth", {5, 3, 4}, weighted_loss(5, 0.2F)),
                            loss_on("weighted_voxels_with_zeros", {5, 2, 3, 2},
                                    SoftmaxCrossEntropy{.class_weights = {0, 2, 0, 1, 7}}),
                            loss_on("weighted_with_no_weight_in_the_batch", {6},
                                    SoftmaxCrossEntropy{.class_weights = {0, 0, 0, 0, 0, 1}}),
                            loss_on("binary_cross_entropy_rows", {37}, BinaryCrossEntropy{}),
                            loss_on("binary_cross_entropy_voxels", {3, 2, 3, 5}, BinaryCrossEntropy{})};
  for (std::int64_t classes : {5, 16, 65}) {
    for (float smoothing : {0.0F, 0.2F}) {
      const std::string n = std::to_string(classes) + (smoothing > 0 ? "_smooth" : "");
      const SoftmaxCrossEntropy loss{.label_smoothing = smoothing, .ignore_index = 3};
      cases.push_back({"cross_entropy_rows_" + n,
                       [=](GraphBuilder& b) {
                         b.predict(sequence_behind_parameters(b, {classes}));
                         b.loss(loss);
                       },
                       7});
      cases.push_back({"cross_entropy_pixels_" + n, [=](GraphBuilder& b) {
                         b.predict(image_behind_parameters(b, {classes, 3, 4}));
                         b.loss(loss);
                       }});
    }
  }
  cases.push_back({"mse_image", [](GraphBuilder& b) {
                     b.predict(image_behind_parameters(b, {3, 40, 50}));
                     b.loss(MeanSquaredError{});
                   }});
  cases.push_back({"smooth_l1_image", [](GraphBuilder& b) {
                     b.predict(image_behind_parameters(b, {3, 4, 5}));
                     b.loss(SmoothL1{0.7F});
                   }});
  cases.push_back(boxes_on("boxes_smooth_l1", {9, 5, 7}, {.background_weight = 0.5F}));
  cases.push_back(boxes_on("boxes_giou", {8, 17, 19}, {.giou = true, .radius = 1.5F, .box_weight = 2}));
  cases.push_back(boxes_on("boxes_one_cell_one_class", {7, 1, 1}, {.giou = true}));
  cases.push_back(reconstruction_on("reconstruction_strided", {3, 9, 8}, 20, 5, 2));
  cases.push_back(reconstruction_on("reconstruction_wide", {16, 6, 7}, 32, 5, 2));
  cases.push_back(reconstruction_on("reconstruction_3x3", {8, 8, 8}, 16, 3, 1));
  return cases;
}

}  // namespace lockstep::models::testing
