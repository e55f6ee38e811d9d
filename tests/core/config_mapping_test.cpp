// Setting::mapping: a list of "name=value" texts that a config may write as a YAML mapping.
#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "core/config/options.h"
#include "tests/support/refusal.h"

namespace lockstep::config_mapping_test {
namespace {

using Texts = std::vector<std::string>;

constexpr Setting kNet[] = {{"args", SettingType::texts, "[]", "a mapping", {}, true},
                            {"files", SettingType::texts, "[]", "a plain list"}};

Config parsed(const std::string& text, const Texts& overrides = {}) {
  return Config::parse(text, "net.yaml", overrides, {{{"net", kNet}}, {}});
}

Texts args(const std::string& text, const Texts& overrides = {}) {
  return parsed(text, overrides).section("net").texts("args");
}

TEST(ConfigMapping, entries_are_sorted_by_name) {
  EXPECT_EQ(args("net: {args: {b: x, a: [1, 2], c: {d: true}}}"), (Texts{"a=[1, 2]", "b=x", "c.d=true"}));
  EXPECT_EQ(parsed("net: {args: {b: 2, a: 1}}").fingerprint(),
            parsed("net: {args: [a=1, b=2]}").fingerprint());
}

TEST(ConfigMapping, an_override_replaces_only_its_entry) {
  for (const char* text : {"net: {args: {a: 1, ab: 2}}", "net: {args: [a=1, ab=2]}"})
    EXPECT_EQ(args(text, {"net.args.a=3", "net.args.c=4"}), (Texts{"a=3", "ab=2", "c=4"}));
}

TEST(ConfigMapping, an_override_replaces_a_nested_mapping_or_its_parent) {
  EXPECT_EQ(args("net: {args: {a: {b: 1}, ab: 2}}", {"net.args.a=3"}), (Texts{"a=3", "ab=2"}));
  EXPECT_EQ(args("net: {args: {a: ~}}", {"net.args.a.b=3", "net.args.a.c=4"}), (Texts{"a.b=3", "a.c=4"}));
}

TEST(ConfigMapping, a_list_or_an_empty_mapping_replaces_all_entries) {
  EXPECT_EQ(args("net: {args: {a: 1}}", {"net.args=[b=2]"}), Texts{"b=2"});
  EXPECT_EQ(args("net: {args: {a: 1}}", {"net.args={}"}), Texts{});
  EXPECT_EQ(args("net:\n  args:\n"), Texts{});
}

TEST(ConfigMapping, values_keep_their_type_and_survive_the_resolved_config) {
  EXPECT_NE(args("net: {args: {a: '1'}}"), args("net: {args: {a: 1}}"));
  const std::string text =
      R"(net: {args: {a: '1', b: 'x, "y" # z\', c: ~, d: ['', 'e=f'], g: "two\nlines"}})";
  EXPECT_EQ(args(text).size(), 5U);
  EXPECT_EQ(args(parsed(text).resolved()), args(text));
}

TEST(ConfigMapping, other_settings_still_reject_unknown_keys) {
  expect_error(Fault::config, {"net.files"}, [] { parsed("net: {files: {a: 1}}"); });
  expect_error(Fault::config, {"net.arg"}, [] { parsed("", {"net.arg.a=1"}); });
}

}  // namespace
}  // namespace lockstep::config_mapping_test
