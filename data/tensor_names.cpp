#include "data/tensor_names.h"

#include <algorithm>
#include <array>

#include "data/split_names.h"

namespace lockstep::data {
namespace {

constexpr std::array kInputs{"image", "input",    "field",   "images", "inputs", "fields", "x",
                             "data",  "features", "feature", "pixels", "imgs",   "img"};
constexpr std::array kTargets{"label", "target", "mask",         "labels", "targets", "masks",
                              "y",     "class",  "segmentation", "gt",     "ans"};
constexpr std::array kBoxNames{"boxes", "bboxes"};
constexpr std::array kLabelledFlagNames{"labelled", "labeled"};
constexpr std::array kFields{"target", "field", "image"};
constexpr std::array kClasses{"label", "labels", "mask", "masks", "class", "segmentation", "ans"};

bool is_among(std::span<const char* const> names, std::string_view name) {
  const std::string letters = parse_tensor_name(name).tensor;
  return std::ranges::any_of(names, [&](const char* each) { return letters == each; });
}

}  // namespace

std::span<const char* const> input_names() { return kInputs; }
std::span<const char* const> target_names() { return kTargets; }
std::span<const char* const> field_names() { return kFields; }

bool is_sample_name(std::string_view name) { return is_among(kInputs, name) || is_among(kTargets, name); }
bool is_target_name(std::string_view name) { return is_among(kTargets, name); }
bool is_box_name(std::string_view name) { return is_among(kBoxNames, name); }
bool is_labelled_flag_name(std::string_view name) { return is_among(kLabelledFlagNames, name); }
bool is_class_name(std::string_view name) { return is_among(kClasses, name); }

}  // namespace lockstep::data
