// From a table to predictions: what a model says to new rows, and what it refuses.
#include <fstream>

#include "core/random.h"
#include "tests/cli/predict_test.h"

namespace lockstep::cli::predict_table_test {
namespace {

/// A table like public ones: numbers, a category, gaps, an id; whether a flat is dear follows from them.
class Flats : public Predict {
 protected:
  Flats() {
    std::ofstream known(file("flats.csv")), unknown(file("new.csv"));
    known << "id,area,rooms,city,dear\n";
    unknown << "city,area,rooms,id\n";
    for (int i = 0; i < 3000; ++i) {
      const RandomSource random(5, "flats", static_cast<std::uint64_t>(i));
      const double area = 20 + 100 * static_cast<double>(random.uniform(0));
      const auto rooms = 1 + random.below(1, 5);
      const bool oslo = random.below(2, 2) == 0;
      const bool dear = area + (oslo ? 40 : 0) > 90;
      const std::string city = oslo ? "Oslo" : "Bergen";
      if (i < 2700) {
        known << i + 1 << ',' << area << ',' << (i % 50 == 0 ? "" : std::to_string(rooms)) << ',' << city
              << ',' << (dear ? "yes" : "no") << '\n';
      } else {
        unknown << city << ',' << area << ',' << rooms << ',' << i + 1 << '\n';
        truth_.push_back(dear ? "yes" : "no");
      }
    }
  }
  void train_on_table(const std::string& import = "--target dear", const std::string& words = "") const {
    run("$L data import table --input " + file("flats.csv") + " --output " + file("table.h5") + " " + import);
    train("table", "--set data.files=" + file("table.h5") + " --set train.epochs=15 " + words);
  }
  std::vector<std::string> truth_;
};

TEST_F(Flats, three_commands_lead_from_a_table_to_predictions) {
  train_on_table();
  const auto rows = rows_of(answers(file("new.csv")));
  ASSERT_EQ(rows.size(), truth_.size() + 1);
  EXPECT_EQ(rows[0],
            (std::vector<std::string>{"file", "row", "prediction", "probability", "p(no)", "p(yes)"}));
  std::size_t right = 0;
  for (std::size_t i = 0; i < truth_.size(); ++i) {
    EXPECT_EQ(rows[i + 1][1], std::to_string(i + 2)) << "as spreadsheets count";
    right += rows[i + 1][2] == truth_[i] ? 1U : 0U;
    EXPECT_NEAR(std::stod(rows[i + 1][4]) + std::stod(rows[i + 1][5]), 1, 1e-5);
  }
  EXPECT_GT(right, truth_.size() * 95 / 100) << "a guess is right in half of them";
}

TEST_F(Flats, numbers_are_predicted_in_their_own_units) {
  train_on_table("--target area --columns '[rooms, city, dear]'", "--set loss.name=mse");
  write_text(file("two.csv"), "rooms;city;dear\n2;Oslo;no\n2;Bergen;yes\n");
  const auto rows = rows_of(answers(file("two.csv")));
  ASSERT_EQ(rows.size(), 3U);
  // Cheap flats of Oslo have 20 to 50 m2, dear ones of Bergen 90 to 120.
  EXPECT_NEAR(std::stod(rows[1][2]), 35, 5);
  EXPECT_NEAR(std::stod(rows[2][2]), 105, 5);

  const std::string first = R"({"city": "Oslo", "dear": "no", "rooms": 2})";
  write_text(file("two.jsonl"), first + "\n" + R"({"rooms": 2, "city": "Bergen", "dear": "yes"})");
  const auto records = rows_of(answers(file("two.jsonl")));
  ASSERT_EQ(records.size(), 3U);
  EXPECT_EQ(records[1][2], rows[1][2]);
  EXPECT_EQ(records[2][2], rows[2][2]);
  write_text(file("few.jsonl"), R"({"rooms": 2, "dear": "no"})");
  expect_refused(shell("$L predict " + file("run") + " " + file("few.jsonl")), 3, {"few.jsonl", "city"});
}

TEST_F(Flats, codes_of_missing_values_and_aligned_columns_hold_in_predict) {
  train_on_table("--target dear --missing -9999");
  write_text(file("a.dat"),
             "# New flats\n# area rooms city\n  70 -9999.0 Oslo\n  70 -9998 Oslo\n  70 NA Oslo\n");
  const auto rows = rows_of(answers(file("a.dat")));
  ASSERT_EQ(rows.size(), 4U);
  EXPECT_EQ(rows[1][4], rows[3][4]);
  EXPECT_NE(rows[2][4], rows[3][4]);
}

TEST_F(Flats, predict_names_an_undeclared_code_of_missing_values) {
  train_on_table();
  write_text(file("a.csv"), "area,rooms,city\n900,2,Oslo\n70,-999,Oslo\n70,-99999,Oslo\n");
  const std::string said = run("$L predict " + file("run") + " " + file("a.csv") + " 2>&1");
  for (const char* part : {"column 'rooms': 2 cell(s) more than 100", "'-999' in row 3", "--missing"})
    EXPECT_NE(said.find(part), std::string::npos) << said;
  for (const char* part : {"column 'area'", "data.deviation"})
    EXPECT_EQ(said.find(part), std::string::npos) << said;
}

TEST_F(Flats, the_words_of_a_single_column_are_not_split) {
  std::string towns;
  for (int i = 0; i < 200; ++i) towns += "New York,east\nNew Mexico,west\n";
  write_text(file("flats.csv"), towns);
  train_on_table("--target 2 --header no");
  write_text(file("two.csv"), "New York\nNew Mexico\n");
  const auto rows = rows_of(answers(file("two.csv")));
  ASSERT_EQ(rows.size(), 3U);
  EXPECT_EQ(rows[1][2] + rows[2][2], "eastwest");
}

TEST_F(Flats, a_table_imported_anew_is_converted_for_evaluation_but_not_for_prediction) {
  train_on_table();
  const std::string other = file("other.h5"), import = "$L data import table --target dear --output " + other;
  const std::string eval = "$L eval " + file("run") + " --set data.files=" + other;
  run("head -n 900 " + file("flats.csv") + " | sed 's/Bergen/Paris/' > " + file("other.csv"));
  run(import + " --input " + file("other.csv"));
  const std::string converted = run(eval);
  for (const char* part : {"lacks the category 'Paris' of the column 'city'", "accuracy 9"})
    EXPECT_PRED2(holds, converted, part);
  expect_refused(shell("$L predict " + file("run") + " " + other), 3, {"other.h5", "'area'", "CSV"});
  run(import + " --input " + file("flats.csv"));
  EXPECT_PRED2(holds, run(eval), "accuracy 9");
  static_cast<void>(answers(other));
}

TEST_F(Flats, what_does_not_fit_the_first_table_is_refused_or_told) {
  train_on_table();
  write_text(file("odd.csv"), "area,rooms,city\n50,2,Paris\n");
  EXPECT_PRED2(holds, run("$L predict " + file("run") + " " + file("odd.csv")), "'Paris' in row 2");
  write_text(file("lacks.csv"), "area,city\n50,Oslo\n");
  expect_refused(shell("$L predict " + file("run") + " " + file("lacks.csv")), 3,
                 {"lacks.csv", "'rooms'", "add or rename"});
  write_text(file("none.csv"), "area,rooms,city\n");
  expect_refused(shell("$L predict " + file("run") + " " + file("none.csv")), 3, {"none.csv", "no samples"});
  write_text(file("word.csv"), "area,rooms,city\nlarge,2,Oslo\n");
  expect_refused(shell("$L predict " + file("run") + " " + file("word.csv")), 3,
                 {"row 2", "'area'", "'large'"});
}

}  // namespace
}  // namespace lockstep::cli::predict_table_test
