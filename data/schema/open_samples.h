// Opens a split of HDF5 files as a Dataset.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/dataset.h"
#include "data/hosts.h"
#include "data/io/globs.h"

namespace lockstep::data {

/// The target that no loss counts where no other label is named: the default `ignore_index` of the loss.
inline constexpr std::int32_t kIgnoredTarget = -100;

/// A fact of a data set, stated once all its labels were read: none is ignored or missing.
inline constexpr const char* kAllLabelsCount = "all_labels_count";

/// With the name of a tensor, the fact that gives its file and HDF5 dataset.
inline constexpr const char* kOriginPrefix = "origin of ";

/// What a model predicts, where the type of the targets leaves it open: whole numbers in floats may be
/// either.
enum class Targets : std::uint8_t { any, classes, numbers };

/// Metadata key: the split that a dataset was opened with.
inline constexpr const char* kSplitName = "opened_split";

/// Whether a FileSurvey helps. Time series need a look at each file, and files of one sample need none.
[[nodiscard]] bool can_survey(const Options& settings);

/// Natural order with data.lead, because the files are then consecutive in time.
[[nodiscard]] GlobOrder glob_order_of(const Options& settings);

/// The setting "cache_mb" in bytes.
[[nodiscard]] std::size_t cache_bytes_of(const Options& settings);

/// How a split is to be read.
struct ReadingOptions {
  Options settings = {};  ///< of loader_settings()
  Targets targets = Targets::any;
  const Dataset* trained =
      nullptr;  ///< what the model was trained on: its classes and its normalisation hold
  std::string split_key = "data.split";
  std::string note = {};           ///< a sentence to go before those of the data
  bool check_labels = true;        ///< refuse labels outside the classes now, not when they are fed
  std::string import_output = {};  ///< set by importers, which read in order: see SequentialReading
  std::vector<std::string> class_names = {};  ///< set by importers: those of the files, after merging
  bool detects = false;                       ///< the loss needs boxes
  /// If the files are one host's shard: opening is collective, and classes and statistics are those of all.
  const Hosts* hosts = nullptr;
};

/// Opens a split of HDF5 files or globs as one data set, in the order given. Files without the split are left
/// out when others have it. The samples are as people mean them (docs/reference/data-format.md): channels
/// first, one class number a label whatever its form, other datasets left out; Dataset::notes() tells what
/// was changed or assumed. Labels are checked. Throws Fault::data naming file and cure, and Fault::config
/// with a question where a form may mean two things.
[[nodiscard]] std::unique_ptr<Dataset> open_samples(const std::vector<std::string>& files,
                                                    const std::string& split, const ReadingOptions& how);

}  // namespace lockstep::data
