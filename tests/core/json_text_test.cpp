// JSON of others: every text gives the right value or none, whatever it nests or repeats.
#include "core/json_text.h"

#include <gtest/gtest.h>

#include <ctime>
#include <string>

#include "core/random.h"

namespace lockstep::json_text_test {
namespace {

using Json = nlohmann::json;

std::string nested(std::size_t depth) { return std::string(depth, '[') + std::string(depth, ']'); }

TEST(JsonText, what_people_store_is_read) {
  const Json tensor = {{"w", {{"dtype", "F32"}, {"shape", {2, 3}}, {"data_offsets", {0, 24}}}}};
  EXPECT_EQ(parse_json(tensor.dump(2)), tensor);
  EXPECT_EQ(parse_json(R"({"\"[[": "}{,\\"})"), (Json{{"\"[[", "}{,\\"}}))
      << "brackets in quotes do not nest";
  EXPECT_EQ(parse_json(nested(kMaxJsonDepth)).size(), 1U);
  std::string vocabulary = "{\"0\":0";
  for (int id = 1; id < 260'000; ++id) vocabulary += ",\"" + std::to_string(id) + "\":" + std::to_string(id);
  EXPECT_TRUE(json_within_limits(vocabulary + "}"));
}

TEST(JsonText, nesting_and_numbers_of_values_have_an_end) {
  const std::clock_t start = std::clock();
  EXPECT_TRUE(parse_json(nested(kMaxJsonDepth + 1)).is_discarded());
  EXPECT_TRUE(parse_json("{\"a\":" + nested(1'000'000) + "}").is_discarded());
  std::string many = "[";
  while (many.size() < 15'000'000) many += "[],[],[],[],[],[],[],[],[],[],";
  EXPECT_TRUE(parse_json(many + "0]").is_discarded());
  EXPECT_TRUE(parse_json(std::string(kMaxJsonBytes + 1, ' ')).is_discarded());
  EXPECT_LT(std::clock() - start, 10 * CLOCKS_PER_SEC) << "processor time";
}

/// Text made of the pieces that JSON is made of, some of them in order.
std::string random_text(std::uint64_t number) {
  static const std::string kPieces[] = {
      "{",    "}",    "[",     "]",     ",",  ":",  "\"a\"", "\"b\\\"\"", "0",    "-1.5e3",
      "true", "null", "1e999", "\"\\u", "\"", "\\", " ",     "\n",        "\xff", "9999999999999999999"};
  const RandomSource random(7, "json pieces", number);
  std::string text = "{\"a\":";
  const std::uint64_t pieces = random.below(0, 12);
  for (std::uint64_t i = 0; i < pieces; ++i)
    text += kPieces[static_cast<std::size_t>(random.below(i + 1, std::size(kPieces)))];
  return text + "}";
}

TEST(JsonText, any_text_is_read_as_the_library_reads_it_or_refused) {
  int read = 0;
  for (std::uint64_t i = 0; i < 3'000; ++i) {
    const std::string text = random_text(i);
    const Json value = parse_json(text);
    const Json expected = Json::parse(text, nullptr, false);
    EXPECT_EQ(value.is_discarded(), expected.is_discarded()) << text;
    if (value.is_discarded()) continue;
    ++read;
    EXPECT_EQ(value, expected) << text;
  }
  EXPECT_GT(read, 45) << "the pieces fit too rarely to tell anything";
}

}  // namespace
}  // namespace lockstep::json_text_test
