// Recognises a split whose target is bounding boxes, as in ExtremeWeather, and converts each of its files to
// two tensors: the input, and boxes in the form of data/boxes.h with the same number of rows in all files.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "data/schema/boxes/read_boxes.h"
#include "data/schema/set_alignment.h"
#include "data/schema/tensor_roles.h"

namespace lockstep::data {

/// The HDF5 dataset that is 0 for unlabelled samples, unless data.labelled_flag names another.
inline constexpr const char* kLabelledFlag = "labelled";
/// An attribute of a file: the name of the HDF5 dataset that holds boxes, if it is not a common one.
inline constexpr const char* kBoxesFact = "boxes_in";

/// Whether a tensor holds boxes without a setting that says so: by its name and shape.
[[nodiscard]] bool looks_like_boxes(const TensorSpec& tensor);

class BoxTargets {
 public:
  /// None if the target is something else. Throws Fault::config if the settings ask for boxes but there are
  /// none, and Fault::data if the files name different classes.
  [[nodiscard]] static std::optional<BoxTargets> find(std::vector<SplitPart>& parts,
                                                      const ReadingOptions& how);

  [[nodiscard]] const TensorPair& pair() const noexcept { return pair_; }
  /// Converts the first files, which decide the number of classes if nothing else does. A file without the
  /// target is unlabelled. Throws like read_boxes().
  void convert_all(std::vector<SplitPart>& parts, SetAlignment& alignment);
  /// Converts a further file. Thread-safe.
  void convert(SplitPart& part, SetAlignment& alignment) const;
  /// States the classes, and adds notes on what was found.
  void describe(Hdf5Samples& set, const std::string& split) const;

 private:
  struct Totals {
    std::int64_t samples = 0, unlabelled = 0, boxes = 0, classes = 0;
    std::int64_t clipped = 0, dropped = 0, without_area = 0;
    std::set<std::int32_t> labels;  ///< those that occur
    std::string largest_in;         ///< the first sample with the largest of them
    void add(const FileBoxes& file, const std::string& where);
  };
  BoxTargets(TensorPair pair, const std::vector<SplitPart>& parts, const ReadingOptions& how);
  void choose_classes(const std::vector<SplitPart>& parts, const Dataset* trained);
  [[nodiscard]] std::vector<bool> labelled_samples(SplitPart& part, const StoredTensor& input) const;
  [[nodiscard]] PlaneSize prepare_input(StoredTensor& input, SetAlignment& alignment) const;
  void convert(SplitPart& part, SetAlignment& alignment, Totals& totals) const;

  Options settings_;
  TensorPair pair_;
  std::int64_t rows_ = 1;
  std::int64_t classes_ = 0;       ///< 0: not known yet
  std::string class_names_;        ///< one per line
  bool inferred_ = false;          ///< classes_ is from the labels
  bool follows_training_ = false;  ///< an evaluation split, whose notes are warnings
  Totals totals_;
};

}  // namespace lockstep::data
