// docs/reference/settings.md lists every key that a recipe may hold, made from the tables themselves. With
// LOCKSTEP_WRITE_DOCS=1 the test writes the page anew instead of comparing.
#include <gtest/gtest.h>
#include <spdlog/fmt/fmt.h>

#include <cstdlib>
#include <fstream>
#include <iterator>

#include "tests/support/paths.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/setup/resume_policy.h"

namespace lockstep::trainer::settings_page_test {
namespace {

const std::string kPage = source_path("docs/reference/settings.md");
constexpr auto kOpening =
    "# Settings\n\nEvery setting that a config (a YAML file) or `--set` accepts. This page is generated from "
    "the program's schema.\nSelect a component with `kind.name`, or `kind: name` for short, and configure it "
    "with `kind.<name>.*`. Brackets give the allowed range. A setting without a default is required.\n";

std::string type_text(SettingType type) {
  switch (type) {
    case SettingType::boolean:
      return "true or false";
    case SettingType::integer:
      return "integer";
    case SettingType::real:
      return "number";
    case SettingType::text:
      return "string";
    case SettingType::integers:
      return "list of integers";
    case SettingType::reals:
      return "list of numbers";
    case SettingType::texts:
      return "list of strings";
  }
  return {};
}

/// What may be given: the choices, or type and range.
std::string values_text(const Setting& setting) {
  if (setting.choices.empty()) return type_text(setting.type);
  if (setting.choices.front() == '[' || setting.choices.front() == '(')
    return fmt::format("{} {}", type_text(setting.type), setting.choices);
  std::string choices(setting.choices);
  for (std::size_t at = 0; (at = choices.find('|', at)) != std::string::npos; at += 2)
    choices.replace(at, 1, ", ");
  return choices;
}

std::string default_text(const Setting& setting) {
  if (setting.fallback == nullptr) return "";
  return *setting.fallback == '\0' ? "empty" : fmt::format("`{}`", setting.fallback);
}

std::string table(const std::string& path, std::span<const Setting> settings) {
  if (settings.empty()) return "";
  std::string text = "\n| key | values | default | at resume | description |\n|---|---|---|---|---|\n";
  for (const Setting& setting : settings)
    text += fmt::format("| `{}.{}` | {} | {} | {} | {} |\n", path, setting.key, values_text(setting),
                        default_text(setting), resume_policy(path + "." + std::string(setting.key)).name,
                        setting.meaning);
  return text;
}

std::string page(const Schema& schema) {
  std::string text = kOpening;
  text += "\n| at resume | effect of changing the setting when resuming |\n|---|---|\n";
  for (const ResumePolicy& policy : resume_policies())
    text += fmt::format("| {} | {} |\n", policy.name, policy.effect);
  for (const SectionSchema& section : schema.sections)
    text += fmt::format("\n## {}\n", section.path) + table(section.path, section.settings);
  for (const KindSchema& kind : schema.kinds) {
    text += fmt::format("\n## {}{}\n\n", kind.kind,
                        kind.fallback.empty() ? " (required)" : " (default " + kind.fallback + ")");
    text += fmt::format("At resume, `{}.name`: {}.\n\n", kind.kind, resume_policy(kind.kind + ".name").name);
    for (const RowSchema& row : kind.rows) text += fmt::format("- `{}`: {}\n", row.name, row.summary);
    for (const RowAlias& each : kind.aliases)
      text += fmt::format(
          "- `{}`: the same as `{}`{}\n", each.alias, each.name,
          each.implied.empty() ? "" : fmt::format(" with {}.name `{}`", each.implied_kind, each.implied));
    for (const RowSchema& row : kind.rows)
      text += table(kind.kind + "." + std::string(row.name), row.settings);
  }
  return text;
}

TEST(SettingsPage, lists_every_key_of_the_tables) {
  const std::string made = page(config_schema());
  if (std::getenv("LOCKSTEP_WRITE_DOCS") != nullptr) std::ofstream(kPage) << made;
  std::ifstream file(kPage);
  const std::string stored{std::istreambuf_iterator<char>(file), {}};
  EXPECT_EQ(stored, made) << "a table has changed: run the test again with LOCKSTEP_WRITE_DOCS=1";
}

}  // namespace
}  // namespace lockstep::trainer::settings_page_test
