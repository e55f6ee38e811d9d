// Configs as text, for code that stores a config or derives one from another.
#pragma once

#include <string>
#include <vector>

namespace lockstep {

/// Origin of a value that the program derives again at every start. Like the origin "default" it is kept
/// when a resolved config is read back, and an override can state it as a comment: "a.b=2 # automatic".
inline constexpr const char* kAutomaticOrigin = "automatic";

/// The text of a config file or pipe. Throws Fault::config when it is unreadable, too large or binary.
[[nodiscard]] std::string read_config_text(const std::string& file);

/// The overrides ("a.b=c") that give the resolved config `from` the values of the resolved config `to`.
[[nodiscard]] std::vector<std::string> overrides_between(const std::string& from, const std::string& to);

/// A comment line that stores `value` under `label`.
[[nodiscard]] std::string annotation(const std::string& label, const std::string& value);
/// The value of that line in `yaml`; empty when there is none.
[[nodiscard]] std::string read_annotation(const std::string& yaml, const std::string& label);

}  // namespace lockstep
