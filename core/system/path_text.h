// Paths as people write them: `~` and environment variables stand for what a shell would put there. A recipe
// is read by no shell, and a shell leaves `--set data.files=~/d.h5` as it is.
#pragma once

#include <string>
#include <string_view>

namespace lockstep {

/// As `choices` of a setting of texts: they are paths, and Options gives them expanded. A resolved config
/// keeps them as they were written.
inline constexpr std::string_view kPath = "path";

/// `~` at the start is $HOME; `$NAME` and `${NAME}` are variables. A part of a path that exists as it is
/// written (or, with wildcards, matches something) stays. Throws Fault::config naming a variable that is not
/// set or empty.
[[nodiscard]] std::string expand_path(const std::string& path);

}  // namespace lockstep
