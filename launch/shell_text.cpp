#include "launch/shell_text.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cctype>
#include <iomanip>
#include <sstream>

#include "core/error.h"
#include "core/excerpt.h"

namespace lockstep::launch {
namespace {

bool is_plain(const std::string& text) {
  return !text.empty() && text.find_first_not_of(
                              "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
                              "0123456789_-./:=,+@%") == std::string::npos;
}

bool is_control(char c) { return static_cast<unsigned char>(c) < 0x20 || c == 0x7f; }

/// `\n` for a line break, `\033` for others: three digits, so that none of what follows is taken for a
/// fourth.
std::string escaped(char c) {
  if (c == '\'' || c == '\\') return {'\\', c};
  if (!is_control(c)) return {c};
  if (c == '\n') return "\\n";
  return fmt::format("\\{:03o}", static_cast<unsigned>(c));
}

}  // namespace

std::string shell_quote(const std::string& text) {
  if (is_plain(text)) return text;
  std::string word = "'";
  if (std::any_of(text.begin(), text.end(), is_control)) {
    word = "$'";
    for (const char c : text) word += escaped(c);
  } else {
    for (const char c : text) word += c == '\'' ? "'\\''" : std::string(1, c);
  }
  return word + "'";
}

std::string shell_path(const std::string& path) {
  constexpr auto kName = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_";
  const std::string text = path == "~" || path.starts_with("~/") ? "$HOME" + path.substr(1) : path;
  std::string word;
  std::size_t done = 0;
  for (std::size_t at = text.find('$'); at != std::string::npos; at = text.find('$', at + 1)) {
    const std::size_t braces = text[at + 1] == '{' ? 1 : 0, first = at + 1 + braces;
    const std::size_t end = std::min(text.find_first_not_of(kName, first), text.size());
    if (end == first || (text[first] >= '0' && text[first] <= '9') || (braces > 0 && text[end] != '}'))
      continue;
    if (at > done) word += shell_quote(text.substr(done, at - done));
    word += "\"${" + text.substr(first, end - first) + ":?}\"";
    done = end + braces;
  }
  return done > 0 && done == text.size() ? word : word + shell_quote(text.substr(done));
}

std::string sbatch_quote(const std::string& text) {
  if (is_plain(text)) return text;
  if (text.find('\n') != std::string::npos)
    throw Error(Fault::config, "Slurm options cannot contain a line break: '" + excerpt(text) + "'",
                "write it on one line");
  return (std::ostringstream() << std::quoted(text)).str();
}

std::vector<std::string> split_at_blanks(const std::string& text, const std::string& option) {
  std::vector<std::string> arguments;
  bool in_argument = false;
  char quote = 0;
  for (const char character : text) {
    const bool separates = quote == 0 && std::isspace(static_cast<unsigned char>(character)) != 0;
    if (!separates && !in_argument) arguments.emplace_back();
    in_argument = !separates;
    if (separates) continue;
    if (character == quote)
      quote = 0;
    else if (quote == 0 && (character == '\'' || character == '"'))
      quote = character;
    else
      arguments.back() += character;
  }
  if (quote != 0)
    throw Error(Fault::config, option + " has an unclosed quote: " + text,
                "quote the value as a whole, as in " + option + " 'first second'");
  return arguments;
}

}  // namespace lockstep::launch
