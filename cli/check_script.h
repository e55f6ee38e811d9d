// `lockstep check -- train.py ARGS`: validates the options, and then replaces the process with Python,
// which continues in python/lockstep/_run/check/verdict.py.
#pragma once

#include <cxxopts.hpp>
#include <string>
#include <vector>

namespace lockstep::cli {

void add_script_check_options(cxxopts::Options& options);

/// Throws Fault::config if `words` have an option that applies only to a script.
void reject_script_check_options(const cxxopts::ParseResult& words);

/// Returns the path of the library of analysis/check/redirect. Throws Fault::config if it is missing.
[[nodiscard]] std::string redirect_library();

/// Returns whether the text of `file` suggests a training loop and no function model(). A script that this
/// test misses does no harm, because the check imports it with its files redirected.
[[nodiscard]] bool is_training_script(const std::string& file);

/// Replaces this process with the check of `script`, the arguments after `--`. Throws Fault::config.
[[noreturn]] void check_script(const cxxopts::ParseResult& words, const std::vector<std::string>& script);

/// Returns whether a check can start several ranks on this node.
[[nodiscard]] bool has_mpirun();

}  // namespace lockstep::cli
