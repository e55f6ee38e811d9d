// What a report shows of an evaluation, from files that a run wrote, damaged ones, and none.
#include "analysis/report/evaluation_page.h"

#include <gtest/gtest.h>

#include <fstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::report::evaluation_page_test {
namespace {

EvaluationRecord read_text(const std::string& text) {
  const ScratchDirectory scratch;
  std::ofstream(scratch.path() + "/evaluation.json") << text;
  return read_evaluation(scratch.path() + "/evaluation.json");
}

constexpr const char* kSmall = R"({"weights": "step-5", "classes": ["cat", "<b>dog"],
  "confusion": [[3, 1], [4, 4]],
  "examples": [{"place": "a.h5", "loss": 2, "wrong": true, "target": "cat", "prediction": "<i>dog 90 %",
                "pictures": [{"name": "input", "png": "AAAA"}, {"name": "x", "png": "\" onerror=\"x"}]}]})";

TEST(ClassResults, tell_what_a_class_is_taken_for) {
  const auto results = class_results(read_text(kSmall));
  ASSERT_EQ(results.size(), 2U);
  EXPECT_EQ(results[0].right, 3);
  EXPECT_EQ(results[0].confused_with, "<b>dog");
  EXPECT_EQ(results[1].samples, 8);
  EXPECT_EQ(results[1].taken, 4);
}

TEST(EvaluationPart, shows_classes_matrix_and_samples_as_text) {
  const std::string part = evaluation_part(read_text(kSmall), "");
  for (const char* shown :
       {"Last evaluation: step-5", "75.0 %", "Confusion matrix", "data:image/png;base64,AAAA", "✗ true: cat"})
    EXPECT_NE(part.find(shown), std::string::npos) << shown;
  for (const char* markup : {"<b>dog", "<i>dog", "onerror"})
    EXPECT_EQ(part.find(markup), std::string::npos) << markup;
}

TEST(EvaluationPart, is_left_out_where_a_run_has_none_or_a_damaged_one) {
  for (const char* text :
       {"", "[]", "{\"classes\": [\"a\", \"b\"], \"confusion\": [[1, 2]]}",
        "{\"classes\": 3, \"examples\": {}}", "{\"classes\": [\"a\"], \"confusion\": [[\"x\"]]}"})
    EXPECT_EQ(evaluation_part(read_text(text), ""), "") << text;
  EXPECT_EQ(evaluation_part(read_evaluation("/nowhere/evaluation.json"), ""), "");
}

TEST(EvaluationPart, of_many_classes_shows_the_worst) {
  EvaluationRecord record;
  for (std::size_t label = 0; label < 200; ++label) {
    record.classes.push_back("class" + std::to_string(label) + ".");
    record.confusion.emplace_back(200, 0.0);
    record.confusion.back()[label] = static_cast<double>(label);
    record.confusion.back()[0] += 10;
  }
  const std::string part = evaluation_part(record, "");
  EXPECT_NE(part.find("the worst 40 of 200"), std::string::npos);
  EXPECT_NE(part.find("class1."), std::string::npos);
  EXPECT_EQ(part.find("class199."), std::string::npos);
  EXPECT_EQ(part.find("Confusion matrix"), std::string::npos) << "nobody reads so many cells";
}

}  // namespace
}  // namespace lockstep::report::evaluation_page_test
