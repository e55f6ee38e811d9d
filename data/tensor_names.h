// Common tensor names: "image", "X" and "data" for inputs; "label", "y" and "mask" for targets.
#pragma once

#include <span>
#include <string>
#include <string_view>

namespace lockstep::data {

/// Names of inputs and targets, the likeliest first.
[[nodiscard]] std::span<const char* const> input_names();
[[nodiscard]] std::span<const char* const> target_names();
/// Names of the target field for super-resolution.
[[nodiscard]] std::span<const char* const> field_names();

/// Whether a name is one of the above, ignoring case.
[[nodiscard]] bool is_sample_name(std::string_view name);
[[nodiscard]] bool is_target_name(std::string_view name);
/// Whether the name implies class labels, regardless of dtype: "label" and "mask" do, "target" does not.
[[nodiscard]] bool is_class_name(std::string_view name);
/// "boxes" or "bboxes". They are not target names, because the shape and the settings decide too.
[[nodiscard]] bool is_box_name(std::string_view name);
/// "labelled" or "labeled".
[[nodiscard]] bool is_labelled_flag_name(std::string_view name);

}  // namespace lockstep::data
