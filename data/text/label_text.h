// Labels and categories that look the same are the same. Text pasted from web pages, spreadsheets or macOS
// file names differs in no-break spaces, zero-width characters and the encoding of accents.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::data {

/// A key for comparing labels: without invisible characters, with one space for each inner run of white
/// space, and with decomposed accents. Bytes that are not UTF-8 are kept.
[[nodiscard]] std::string visible_form(std::string_view label);

/// Removes invisible characters and white space from both ends.
[[nodiscard]] std::string_view trim_invisible(std::string_view text);

/// The same for a number or missing value that was padded with no-break spaces or the like. Other cells are
/// returned at once, including those with ASCII blanks, which the CSV reader keeps only within quotes.
[[nodiscard]] std::string_view unpadded_cell(std::string_view cell);

/// The index of `label`, or else of the first name with the same visible form; names.size() if there is none.
/// The exact match comes first, because stored datasets may have both spellings as separate classes.
[[nodiscard]] std::size_t find_label(const std::vector<std::string>& names, std::string_view label);

/// A key for comparing class names: the visible form, in lower case if it has three or more characters. In
/// shorter names, case has a meaning: letters, chess pieces, chemical symbols.
[[nodiscard]] std::string caseless_form(std::string_view label);

/// Like find_label(), but finally tries the caseless form.
[[nodiscard]] std::size_t find_class(const std::vector<std::string>& names, std::string_view label);

/// Returns the names with one spelling per class, in their order, and reports merged ones in `notes`. All
/// importers use this rule; find_class() finds the other spellings.
[[nodiscard]] std::vector<std::string> merged_classes(const std::vector<std::string>& names, bool keeps_case,
                                                      std::vector<std::string>& notes);

/// Collects the spellings of labels, and chooses one for each visible form.
class LabelSpellings {
 public:
  /// Returns whether no earlier label has the same visible form.
  bool add(const std::string& label);
  /// The shortest spelling of a label that was added, which does not depend on the order of the calls.
  [[nodiscard]] const std::string& preferred(const std::string& label) const;
  /// The number of distinct visible forms.
  [[nodiscard]] std::size_t size() const noexcept { return preferred_.size(); }
  /// "'a<U+00A0>b' and 'a b' differ only in ..."; empty if every label has one spelling.
  [[nodiscard]] std::string difference() const;

 private:
  std::map<std::string, std::string> preferred_;  ///< by visible form
  std::string variant_;                           ///< an example of a spelling that is not preferred
};

}  // namespace lockstep::data
