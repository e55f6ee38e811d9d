// Expands the paths and glob patterns that a user gives.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::data {

/// How the matches of one glob are sorted. Natural order compares runs of digits as numbers: t2 before t10.
enum class GlobOrder : std::uint8_t { alphabetical, natural };

/// Whether a file or directory is hidden, or belongs to an operating system or a file server.
[[nodiscard]] bool is_system_name(const std::string& name);

/// Equal for all names and links of one file, but not for another that takes its name. A path that the file
/// system does not know, such as that of a member of an archive, is its own identity.
[[nodiscard]] std::string file_identity(const std::string& path);

/// Sorts names so that runs of digits compare as numbers.
void sort_naturally(std::vector<std::string>& paths);

/// The files that paths and globs name, in the order given, each glob sorted. Throws Fault::data for one that
/// matches nothing, or has to search an unreadable directory.
[[nodiscard]] std::vector<std::string> expand_globs(const std::vector<std::string>& patterns,
                                                    GlobOrder order = GlobOrder::alphabetical);

}  // namespace lockstep::data
