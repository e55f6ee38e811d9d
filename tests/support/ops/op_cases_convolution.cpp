// Cases of convolutions, plain and transposed, at channel counts around the blocks of libraries.
#include "tests/support/ops/op_cases.h"

namespace lockstep::models::testing {
namespace {

OpCase convolution(const std::string& name, const Shape& sample, const Conv2d& spec) {
  return {name, [=](GraphBuilder& b) {
            b.predict(b.conv2d(image_behind_parameters(b, sample), "op", spec, {}));
            b.loss(MeanSquaredError{});
          }};
}
OpCase transposed(const std::string& name, const Shape& sample, const ConvTranspose2d& spec) {
  return {name, [=](GraphBuilder& b) {
            b.predict(b.conv_transpose2d(image_behind_parameters(b, sample), "op", spec, {}));
            b.loss(MeanSquaredError{});
          }};
}

/// Over one and three axes; every axis has its own size, window and padding.
std::vector<OpCase> signal_and_volume_cases() {
  const Conv2d cube{.out_channels = 17, .kernel = {3, 3, 3}, .padding = {1, 1, 1}};
  const ConvTranspose2d doubling{
      .out_channels = 3, .kernel = {2, 2, 2}, .stride = {2, 2, 2}, .output_padding = {1, 0, 1}};
  return {
      convolution("conv1d", {3, 1, 13}, {.out_channels = 5, .kernel = {5}, .stride = {2}, .padding = {2}}),
      convolution("conv1d_dilated", {16, 1, 11}, {.out_channels = 8, .kernel = {3}, .dilation = {3}}),
      convolution("conv3d_grey", {1, 3, 4, 5}, cube),
      convolution("conv3d_one_plane", {8, 1, 4, 5}, cube),
      convolution("conv3d_strided_as_deep_as_the_kernel", {2, 3, 4, 5},
                  {.out_channels = 17, .kernel = {3, 3, 3}, .stride = {2, 2, 2}, .padding = {1, 1, 1}}),
      convolution("conv3d_stem_deeper_than_the_volume", {16, 6, 3, 5},
                  {.out_channels = 17, .kernel = {7, 3, 3}, .stride = {2, 1, 1}, .padding = {3, 1, 1}}),
      convolution("conv3d_strided_one_voxel", {16, 1, 1, 1},
                  {.out_channels = 17, .kernel = {3, 3, 3}, .stride = {2, 2, 2}, .padding = {1, 1, 1}}),
      convolution("conv_strided_one_column", {16, 2, 1},
                  {.out_channels = 17, .stride = {2, 2}, .padding = {1, 1}}),
      convolution("conv3d_oblong", {2, 7, 5, 6},
                  {.out_channels = 3,
                   .kernel = {3, 1, 2},
                   .stride = {2, 1, 3},
                   .padding = {1, 0, 2},
                   .dilation = {2, 1, 1}}),
      convolution("conv3d_groups", {4, 3, 2, 3}, {.out_channels = 6, .kernel = {2, 2, 3}, .groups = 2}),
      transposed("transposed1d", {3, 1, 5},
                 {.out_channels = 4, .kernel = {2}, .stride = {2}, .output_padding = {1}}),
      transposed("transposed_to_odd_size", {16, 3, 2}, {.out_channels = 8, .output_padding = {1, 1}}),
      transposed("transposed3d", {2, 2, 3, 2}, doubling),
      transposed("transposed3d_wide", {16, 1, 2, 3}, doubling),
      {"batch_norm3d", [cube](GraphBuilder& b) {
         const int x = b.conv2d(b.input({2, 2, 3, 5}, Dtype::f32), "conv", cube, {});
         b.predict(b.batch_norm(x, "op", {}));
         b.loss(MeanSquaredError{});
       }}};
}

}  // namespace

std::vector<OpCase> convolution_cases() {
  std::vector<OpCase> cases = signal_and_volume_cases();
  for (std::int64_t in : {1, 3, 7, 16, 17}) {
    for (std::int64_t out : {1, 7, 16, 17}) {
      cases.push_back(convolution("conv_" + std::to_string(in) + "_to_" + std::to_string(out), {in, 6, 5},
                                  {.out_channels = out, .padding = {1, 1}}));
    }
  }
  cases.push_back(
      convolution("conv_no_bias", {3, 6, 5}, {.out_channels = 8, .padding = {1, 1}, .bias = false}));
  cases.push_back(
      convolution("conv_stride_2", {3, 7, 8}, {.out_channels = 5, .stride = {2, 2}, .padding = {1, 1}}));
  cases.push_back(
      convolution("conv_1x1_stride_2", {4, 7, 8}, {.out_channels = 6, .kernel = {1, 1}, .stride = {2, 2}}));
  cases.push_back(convolution("conv_oblong", {3, 9, 8},
                              {.out_channels = 5, .kernel = {5, 2}, .stride = {1, 3}, .padding = {2, 0}}));
  cases.push_back(
      convolution("conv_dilated", {3, 9, 9}, {.out_channels = 4, .padding = {2, 2}, .dilation = {2, 2}}));
  cases.push_back(
      convolution("conv_groups_2", {6, 6, 6}, {.out_channels = 4, .padding = {1, 1}, .groups = 2}));
  cases.push_back(
      convolution("conv_groups_wide", {32, 5, 5}, {.out_channels = 48, .padding = {1, 1}, .groups = 2}));
  cases.push_back(
      convolution("conv_depthwise", {9, 6, 6}, {.out_channels = 9, .padding = {1, 1}, .groups = 9}));
  cases.push_back(
      convolution("conv_depth_multiplier", {5, 6, 6}, {.out_channels = 10, .padding = {1, 1}, .groups = 5}));
  cases.push_back(convolution("conv_whole_image", {4, 5, 5}, {.out_channels = 3, .kernel = {5, 5}}));
  cases.push_back(convolution("conv_7x7", {3, 16, 16},
                              {.out_channels = 16, .kernel = {7, 7}, .stride = {2, 2}, .padding = {3, 3}}));
  cases.push_back(transposed("transposed", {3, 4, 5}, {.out_channels = 5}));
  cases.push_back(
      transposed("transposed_3x3", {8, 4, 5},
                 {.out_channels = 6, .kernel = {3, 3}, .padding = {1, 1}, .output_padding = {1, 1}}));
  cases.push_back(transposed("transposed_no_bias", {7, 4, 4}, {.out_channels = 17, .bias = false}));
  cases.push_back(transposed("transposed_groups", {6, 4, 4}, {.out_channels = 4, .groups = 2}));
  cases.push_back(transposed("transposed_dilated", {2, 4, 4},
                             {.out_channels = 3, .kernel = {3, 3}, .stride = {1, 1}, .dilation = {2, 2}}));
  cases.push_back(transposed("transposed_output_padding_by_dilation", {2, 4, 4},
                             {.out_channels = 3,
                              .kernel = {3, 3},
                              .stride = {1, 1},
                              .padding = {2, 2},
                              .output_padding = {1, 1},
                              .dilation = {2, 2}}));
  return cases;
}

}  // namespace lockstep::models::testing
