// CSV output and the spellings of booleans.
#include <gtest/gtest.h>

#include "core/config/boolean.h"
#include "core/config/options.h"
#include "core/csv.h"

namespace lockstep::text_formats_test {
namespace {

TEST(Csv, formulas_are_escaped) {
  for (const std::string formula : {"=1+1", "+1", "-1+2", "@SUM(A1)", " =1", "-nan(A1)", "-"})
    EXPECT_EQ(csv_line({formula}), "'" + formula + "\n");
  EXPECT_EQ(csv_line({"\t=1", "=A(\"x\",1)"}), "\"'\t=1\",\"'=A(\"\"x\"\",1)\"\n");
}

TEST(Csv, numbers_and_ordinary_text_are_unchanged) {
  EXPECT_EQ(csv_line({"", "-1", "-2.5e-07", "-inf", "a=b", "T-shirt"}), ",-1,-2.5e-07,-inf,a=b,T-shirt\n");
  EXPECT_EQ(csv_line({"a,b\nc", "a;=1"}), "\"a,b\nc\",\"a;=1\"\n");
}

TEST(Boolean, settings_accept_any_letter_case) {
  static constexpr Setting kSwitches[] = {{"flag", SettingType::boolean, "false", ""},
                                          {"graph", SettingType::text, "auto", "", "auto|on|off"},
                                          {"name", SettingType::text, "", ""}};
  for (const auto& [text, value] : {std::pair("TRUE", true),
                                    {"Yes", true},
                                    {"oN", true},
                                    {"FALSE", false},
                                    {"NO", false},
                                    {"Off", false}}) {
    const Options options = Options::of(kSwitches, {{"flag", text}, {"graph", text}, {"name", text}});
    EXPECT_EQ(options.boolean("flag"), value);
    EXPECT_EQ(options.text("graph"), value ? "on" : "off");
    EXPECT_EQ(options.text("name"), text);
  }
  for (const char* other : {"", "TRUE!", "n", "1"}) EXPECT_FALSE(parse_boolean(other).has_value());
}

}  // namespace
}  // namespace lockstep::text_formats_test
