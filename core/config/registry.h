// A kind of part: its names, what each is, its settings, what it fits, and how to make one. An explicit
// constexpr table per kind, in that kind's registry.cpp: greppable, ordered, and it survives static linking.
// Conformance tests and --help iterate over it.
#pragma once

#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <type_traits>
#include <vector>

#include "core/config/options.h"
#include "core/error.h"

namespace lockstep {

/// What the rows of one kind declare about their components, so that no other code tests their names. A kind
/// with traits specialises this before it names its registry.
template <class Interface>
struct RowTraits {};

template <class Interface, class... Args>
class Registry {
 public:
  using Make = std::unique_ptr<Interface> (*)(const Options&, Args...);
  using Fits = bool (*)(Args...);
  struct Row {
    std::string_view name;
    std::string_view summary;
    std::span<const Setting> settings;
    Make make;            ///< null: known, but not in this build
    Fits fits = nullptr;  ///< whether it can be made for this; null: it needs nothing special
    RowTraits<Interface> traits = {};
  };

  /// Row::make for a class that is constructed from the same arguments, or from none.
  template <class Part>
  static std::unique_ptr<Interface> construct([[maybe_unused]] const Options& options,
                                              [[maybe_unused]] Args... args) {
    if constexpr (std::is_constructible_v<Part, const Options&, Args&...>)
      return std::make_unique<Part>(options, args...);
    else
      return std::make_unique<Part>();
  }

  constexpr Registry(std::string_view kind, std::span<const Row> rows, std::span<const RowAlias> aliases = {})
      : kind_(kind), rows_(rows), aliases_(aliases) {}

  [[nodiscard]] std::string_view kind() const noexcept { return kind_; }
  [[nodiscard]] std::span<const Row> rows() const noexcept { return rows_; }
  [[nodiscard]] std::span<const RowAlias> aliases() const noexcept { return aliases_; }

  /// The row called `name`. Throws Fault::config listing the known names, nearest first.
  [[nodiscard]] const Row& row(std::string_view name) const {
    for (const RowAlias& each : aliases_)
      if (each.alias == name) name = each.name;
    std::vector<std::string> names;
    for (const Row& candidate : rows_) {
      if (candidate.name == name) return candidate;
      names.emplace_back(candidate.name);
    }
    throw unknown_name(kind_, name, names);
  }
  /// Makes the part. Throws as row(), and Fault::config when this build lacks it.
  [[nodiscard]] std::unique_ptr<Interface> create(std::string_view name, const Options& options,
                                                  Args... args) const {
    const Row& found = row(name);
    if (found.make == nullptr) throw not_built(kind_, name);
    return found.make(options, args...);
  }
  /// Names and settings for the config schema.
  [[nodiscard]] KindSchema schema(std::string_view fallback) const {
    KindSchema kind{std::string(kind_), std::string(fallback), {}, aliases_};
    for (const Row& each : rows_) kind.rows.push_back({each.name, each.summary, each.settings});
    return kind;
  }

 private:
  std::string_view kind_;
  std::span<const Row> rows_;
  std::span<const RowAlias> aliases_;
};

}  // namespace lockstep
