// evaluation.json of a run directory (docs/run-files.md): which classes the model took for which, and a few
// samples with its answers.
#pragma once

#include <string>
#include <utility>
#include <vector>

namespace lockstep::scaling {

struct ShownSample {
  std::string place, target, said;
  double loss = 0;
  bool wrong = false, hardest = false;
  std::vector<std::pair<std::string, std::string>> pictures;  ///< names, and PNG files in base64
  std::vector<std::pair<std::string, std::string>> fields;    ///< of a table's row
  std::vector<std::pair<std::string, double>> tokens;         ///< with their losses
};

struct EvaluationRecord {
  std::string weights;                         ///< what was evaluated: "step-500"
  std::vector<std::string> classes;            ///< empty: no confusion matrix
  std::vector<std::vector<double>> confusion;  ///< [label][said], how often
  std::vector<ShownSample> samples;
};

/// What is there and fits together; nothing where there is no such file, as in older runs.
[[nodiscard]] EvaluationRecord read_evaluation(const std::string& file);

/// How one class fared.
struct ClassResult {
  std::string name;
  double samples = 0, right = 0;
  std::string taken_for;  ///< the class that it was most often taken for wrongly; empty: none
  double taken = 0;       ///< how often
};
[[nodiscard]] std::vector<ClassResult> class_results(const EvaluationRecord& record);

}  // namespace lockstep::scaling
