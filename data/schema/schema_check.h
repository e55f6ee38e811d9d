// Whether the numbers of a file mean what those mean that a model learned from: tokens, columns of tables,
// classes, units.
#pragma once

#include <string>

namespace lockstep::data {

/// A fact of a file, as text; empty: it states none.
struct StatedFact {
  std::string path, text;
};

/// Each compares a fact of a file with that of what a model learned from: "tokenizer", "table" (how columns
/// became numbers) or "class_names". A sentence that names both and the first number that means something
/// else; empty where none does, and where one states nothing. Other numbers of classes are another model's.
[[nodiscard]] std::string other_tokens(const StatedFact& file, const StatedFact& learned);
[[nodiscard]] std::string other_columns(const StatedFact& file, const StatedFact& learned);
[[nodiscard]] std::string other_classes(const StatedFact& file, const StatedFact& learned);

/// Throw that sentence as Fault::data.
void require_same_tokens(const StatedFact& file, const StatedFact& learned);
void require_same_columns(const StatedFact& file, const StatedFact& learned);

/// Whether two texts spell one unit: "m s-1", "m s**-1" and "m/s", or "K" and "kelvin".
[[nodiscard]] bool are_same_units(const std::string& one, const std::string& other);

/// A sentence when both units are stated and differ; else empty. `where` names the numbers.
[[nodiscard]] std::string other_units(const std::string& where, const std::string& units,
                                      const std::string& learned);

}  // namespace lockstep::data
