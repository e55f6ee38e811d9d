// The results of an evaluation that belong to one class.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

/// Their names have no suffix: "ap50" for "ap50_class_2".
[[nodiscard]] inline std::vector<std::pair<std::string, double>> class_results_of(
    const Evaluation& evaluation, std::size_t label) {
  const std::string suffix = std::string(kClassResultInfix) + std::to_string(label);
  std::vector<std::pair<std::string, double>> results;
  for (const auto& [name, value] : evaluation.values)
    if (const std::string_view kind = result_kind(name); is_class_result(name) && kind.ends_with(suffix))
      results.emplace_back(kind.substr(0, kind.size() - suffix.size()), value);
  return results;
}

}  // namespace lockstep::trainer
