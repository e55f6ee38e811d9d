// Reads evaluation.json from a run directory (docs/reference/run-files.md): the confusion matrix and a few
// samples with their predictions.
#pragma once

#include <optional>
#include <string>
#include <utility>
#include <vector>

namespace lockstep::report {

struct ShownBox {
  double ymin = 0, xmin = 0, ymax = 0, xmax = 0, label = 0;
  std::optional<double> score = {};  ///< none: a true box
};

struct BoxClass {
  std::string name;
  double boxes = 0;
  std::vector<std::pair<std::string, double>> precisions = {};  ///< "ap50" and so on; empty without boxes
};

struct ShownSample {
  std::string place, target, said;
  double loss = 0;
  bool wrong = false, hardest = false;
  std::vector<std::pair<std::string, std::string>> pictures;  ///< names, and PNG files in base64
  std::vector<std::pair<std::string, std::string>> fields;    ///< columns of a table row
  std::vector<std::pair<std::string, double>> tokens;         ///< with their losses
  double height = 0, width = 0;                               ///< positive if the target is boxes
  std::vector<ShownBox> boxes = {};
};

struct EvaluationRecord {
  std::string weights;                         ///< what was evaluated: "step-500"
  std::vector<std::string> classes;            ///< empty: no confusion matrix
  std::vector<std::vector<double>> confusion;  ///< counts, indexed by [label][prediction]
  std::vector<ShownSample> samples;
  std::vector<BoxClass> box_classes = {};
};

/// Returns the parts that are present and consistent; empty if the file is missing, as in older runs.
[[nodiscard]] EvaluationRecord read_evaluation(const std::string& file);

/// The results for one class.
struct ClassResult {
  std::string name;
  double samples = 0, right = 0;
  std::string confused_with;  ///< the most frequent wrong prediction; empty if there is none
  double taken = 0;           ///< its count
};
[[nodiscard]] std::vector<ClassResult> class_results(const EvaluationRecord& record);

}  // namespace lockstep::report
