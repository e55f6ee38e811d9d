// What every command that takes a config does with its words.
#pragma once

#include <cxxopts.hpp>
#include <optional>

#include "cli/command.h"
#include "cli/config_source.h"
#include "core/config/options.h"

namespace lockstep::cli {

/// Parses the words. Empty when --help was asked for (then it is printed). Throws Fault::config for words
/// that do not fit.
[[nodiscard]] std::optional<cxxopts::ParseResult> parse_words(cxxopts::Options options,
                                                              const Context& context);
/// parse_words() for a command line that was taken apart; the first argument names the command.
[[nodiscard]] std::optional<cxxopts::ParseResult> parse_arguments(cxxopts::Options options,
                                                                  std::vector<std::string> arguments);

/// An option as it is written on a command line.
struct TypedOption {
  std::string name;    ///< the long one, without dashes
  bool value_follows;  ///< its value is the next argument
};
/// Returns the option of `usage` that the argument `word` begins with, if any.
[[nodiscard]] std::optional<TypedOption> find_option(const cxxopts::Options& usage, const std::string& word);

/// The values of --set.
[[nodiscard]] std::vector<std::string> overrides_of(const cxxopts::ParseResult& words);

/// The path that an option names, with `~` and variables expanded. Throws Fault::config when one is unknown,
/// or when an option that has no default is missing.
[[nodiscard]] std::string path_word(const cxxopts::ParseResult& words, const std::string& name);

/// The config file or ready recipe that the words name: by the option "config", or by a run to "resume" in
/// "run-dir". Throws Fault::config when they name none.
[[nodiscard]] std::string config_word(const cxxopts::ParseResult& words);

/// Reads the file of config_word().
[[nodiscard]] ConfigSource config_source(const cxxopts::ParseResult& words);

/// The config for this process: unless set, its thread count follows the cores that Slurm reserved, and a
/// PyTorch model on the CPU gets smaller buckets.
[[nodiscard]] Config load_config(const ConfigSource& source, std::vector<std::string> overrides);

/// The config that config_word() tells, a path or the name of a ready recipe, with the overrides of
/// "set", then with `more`. Throws Fault::config when none was named.
[[nodiscard]] Config load_config(const cxxopts::ParseResult& words,
                                 const std::vector<std::string>& more = {});

}  // namespace lockstep::cli
