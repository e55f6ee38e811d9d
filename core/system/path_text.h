// Shell-style expansion of `~` and environment variables in paths. No shell processes a config file, and
// shells do not expand `--set data.files=~/d.h5`.
#pragma once

#include <string>
#include <string_view>

namespace lockstep {

/// As the `choices` of a string setting, marks its values as paths, which Options returns expanded. A
/// resolved config keeps them unexpanded.
inline constexpr std::string_view kPath = "path";

/// Expands a leading `~` to $HOME, and `$NAME` and `${NAME}` to their values. A path component that exists
/// literally (or matches as a glob) is kept. Throws Fault::config naming a variable that is unset or empty.
[[nodiscard]] std::string expand_path(const std::string& path);

}  // namespace lockstep
