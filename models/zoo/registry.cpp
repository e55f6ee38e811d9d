// The tables of models and losses.
#include "models/zoo/rows.h"

namespace lockstep::models {

const Registry<Model>& models() {
  using Row = Registry<Model>::Row;
  static const Row rows[] = {
      {"mlp", "multilayer perceptron: linear layers with ReLU on flattened inputs", mlp_settings(), make_mlp},
      {"lenet", "LeNet-5: two 5x5 convolutions and three linear layers", lenet_settings(), make_lenet},
      {"cnn",
       "small convolutional network for signals, images and volumes: convolutions, batch norm, pooling",
       cnn_settings(), make_cnn},
      {"resnet", "residual networks for CIFAR (20 ... 110) and ImageNet (18 ... 152)", resnet_settings(),
       make_resnet},
      {"vgg16", "VGG-16, with or without batch norm: 138 M parameters", vgg16_settings(), make_vgg16},
      {"unet", "U-Net for per-pixel regression, super-resolution and segmentation", unet_settings(),
       make_unet},
      {"detector", "single-stage box detector, from small to the 66.5 M parameters of Racah et al.",
       detector_settings(), make_detector},
      {"gpt2", "decoder-only transformer: GPT-2, 124M to 1558M or any size", gpt2_settings(), make_gpt2},
      {"layers", "custom sequential model, defined as a list of layers in the config", layers_settings(),
       make_layers},
  };
  static const Registry<Model> table("model", rows);
  return table;
}

const Registry<LossChoice>& losses() {
  using Row = Registry<LossChoice>::Row;
  static const Row rows[] = {
      {"softmax_cross_entropy",
       "cross-entropy for classification, language modelling and segmentation",
       softmax_cross_entropy_settings(),
       make_softmax_cross_entropy,
       nullptr,
       {.class_labels = true}},
      {"binary_cross_entropy",
       "binary cross-entropy on logits, for multi-label classification and overlapping masks",
       {},
       make_binary_cross_entropy,
       nullptr,
       {.multi_label = true}},
      {"mse", "mean squared error, for regression", {}, make_mse},
      {"smooth_l1", "smooth L1 (Huber-style) loss, for regression with outliers", smooth_l1_settings(),
       make_smooth_l1},
      {"detection", "box, objectness and class losses of a detector, with reconstruction and pseudo-labels",
       detection_settings(), make_detection},
  };
  static const Registry<LossChoice> table("loss", rows);
  return table;
}

}  // namespace lockstep::models
