// How other frameworks store a model's weights. By default, names and layouts equal the model's own.
#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace lockstep::models {

class WeightConventions {
 public:
  virtual ~WeightConventions() = default;
  /// Pairs (our slot name, name in the ecosystem's files) where they differ, and whether that file stores the
  /// transpose (GPT-2's Conv1D): used by import and export. A slot may have several: export writes the first,
  /// import takes whichever is there (all that are must be equal: tied weights stored twice).
  struct ForeignName {
    std::string ours, theirs;
    bool transposed = false;
    /// Of a table with a row per token or position: the setting that says how many there are.
    std::string_view length_setting = {};
  };
  [[nodiscard]] virtual std::vector<ForeignName> foreign_names() const { return {}; }
  /// Endings of names in such files that hold no weights (constant masks): import passes over them.
  [[nodiscard]] virtual std::vector<std::string> ignored_endings() const { return {}; }
  /// What the config.json beside such files must say for their weights to mean the same here. Only what names
  /// and shapes of tensors do not tell.
  struct ForeignFact {
    std::string key;
    std::vector<std::string> values;  ///< any of these, numbers as JSON writes them
    std::string_view setting = {};    ///< takes the file's value; empty: none does
  };
  [[nodiscard]] virtual std::vector<ForeignFact> foreign_facts() const { return {}; }
};

}  // namespace lockstep::models
