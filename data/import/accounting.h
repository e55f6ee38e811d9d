// The rules that all importers share. Every input is used once or is reported, no sample that its path marks
// as held out is trained on, and a target becomes classes only if that is plausible.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/hdf5/writer.h"
#include "data/io/globs.h"
#include "data/split_names.h"

namespace lockstep::data {

inline constexpr Setting kSplitsSetting{
    "splits", SettingType::texts, "[]",
    "SPLIT=PATTERN for parts of the paths, such as [train=site1, test=site2/*.h5]; the first match applies; "
    "empty: from the words train, validation and test in the paths"};
inline constexpr Setting kValidationFractionSetting{
    "validation_fraction", SettingType::real, "0",
    "fraction of the samples held out for validation: stratified by class, or the end of the first axis if "
    "there are no labels",
    "[0,1)"};
inline constexpr Setting kKeepCaseSetting{"keep_case", SettingType::boolean, "false",
                                          "class names that differ only in letter case are separate classes"};

/// Counts what an import leaves out, by reason.
class SkippedInputs {
 public:
  void add(const std::string& reason, const std::string& path, const std::string& action = "skipped");
  /// Adds one note per reason, with the count and an example.
  [[nodiscard]] Written report(Written written) const;

 private:
  std::map<std::pair<std::string, std::string>, std::pair<std::int64_t, std::string>> reasons_;
};

/// The files that paths and globs name, without the system files that only a wildcard has matched.
[[nodiscard]] std::vector<std::string> input_files(const std::vector<std::string>& patterns,
                                                   SkippedInputs& skipped,
                                                   GlobOrder order = GlobOrder::natural);

/// The split that each path names by a word that not all paths have. Paths without one are training data.
/// Throws Fault::config if a path names two splits, or if some name a held-out split and none says 'train'.
[[nodiscard]] std::vector<SplitKind> splits_in_paths(const std::vector<std::string>& paths,
                                                     SkippedInputs& skipped);

/// The split of each path by the setting "splits". A path that no pattern matches is training data, unless
/// there is a pattern for that; then it is SplitKind::none and is skipped.
[[nodiscard]] std::vector<SplitKind> stated_splits(const std::vector<std::string>& paths,
                                                   const Options& settings, SkippedInputs& skipped);

/// The error for a path that suggests another split than it would get.
[[nodiscard]] Error unclear_split(const std::string& path, const std::string& problem);

/// Sets `splits` to SplitKind::none for all but one of the inputs that have the same identity. It keeps one
/// that is held out.
void skip_repeats(const std::vector<std::string>& paths, const std::vector<std::string>& identities,
                  std::vector<SplitKind>& splits, SkippedInputs& skipped);

/// Throws Fault::config if nearly every label is unique, or the class names are measurements, unless the
/// setting "task" asks for classes.
void require_plausible_classes(std::int64_t samples, std::int64_t classes,
                               const std::vector<std::string>& names, const Options& settings);
/// The same for the classes that occur among `labels`.
void require_plausible_classes(std::vector<std::int32_t> labels, const std::vector<std::string>& names,
                               const Options& settings);

}  // namespace lockstep::data
