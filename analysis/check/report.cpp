#include "analysis/check/report.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <cstdio>
#include <iostream>
#include <nlohmann/json.hpp>

namespace lockstep::check {
namespace {

constexpr int kLevelWidth = 10;  // the text of every line begins in this column

void print(const Item& item) {
  std::string text = item.topic.empty() ? item.text : item.topic + ": " + item.text;
  if (!item.hint.empty()) text += "\nhint: " + item.hint;
  std::string lines = fmt::format("{:{}} ", item.level, kLevelWidth - 1);
  for (const char c : text) {
    lines += c;
    if (c == '\n') lines.append(kLevelWidth, ' ');
  }
  std::cout << lines << '\n' << std::flush;
}

}  // namespace

void Report::add(const Item& item) {
  if (item.level == "warning" || item.level == "FAILED") ++problems_;
  if (item.level == "skipped") ++skipped_;
  if (error_code_ == 0) error_code_ = item.exit_code;
  print(item);
}

int Report::conclude() const {
  std::string verdict = "no problem found";
  if (skipped_ > 0) verdict = fmt::format("incomplete: {} item(s) could not be checked", skipped_);
  if (problems_ > 0) verdict = fmt::format("{} problem(s)", problems_);
  print({.level = "verdict", .topic = "", .text = verdict});
  if (error_code_ != 0) return error_code_;
  return problems_ > 0 ? kWrongExitCode : 0;
}

void print_if_unconfined() {
  // The constants are those of python/lockstep/_run/check/confinement.py. Older headers lack their names.
  constexpr long kCreateRuleset = 444, kQueryVersion = 1, kOldestVersion = 2;
  if (::syscall(kCreateRuleset, nullptr, 0L, kQueryVersion) >= kOldestVersion) return;
  print({.level = "note",
         .topic = "files",
         .text = "Landlock (Linux 5.19) is not available, so statically linked programs and direct system "
                 "calls can change your files"});
}

int print_received_items() {
  Report report;
  for (std::string line; std::getline(std::cin, line);) {
    const auto fields = nlohmann::json::parse(line);
    const Item item{.level = fields.value("level", ""),
                    .topic = fields.value("topic", ""),
                    .text = fields.value("text", ""),
                    .hint = fields.value("hint", ""),
                    .exit_code = fields.value("exit_code", 0)};
    if (item.level == "verdict") return report.conclude();
    report.add(item);
    ::dprintf(STDIN_FILENO, "%d\n", report.problems());
  }
  return 0;
}

}  // namespace lockstep::check
