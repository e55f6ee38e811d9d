// data.lead pairs time steps only within a series, in files as they are and after an import.
#include <gtest/gtest.h>

#include "data/import/tools.h"
#include "tests/data/grid_files.h"

namespace lockstep::data::time_series_test {
namespace {

/// The days of input and target.
using Pairs = std::vector<std::pair<int, int>>;

class Forecasts : public SampleFiles {
 protected:
  void write(const std::string& name, std::vector<double> days, bool hours = false) {
    set_.reset();
    put_field(fresh(name), {"z"}, {.days = std::move(days), .hours = hours});
  }
  Pairs pairs(const std::vector<std::string>& files, const Given& given, const std::string& split = "/") {
    set_ = open_all(files, given, split, nullptr, Targets::numbers);
    Given raw = given;
    raw.emplace_back("normalise", "false");
    const auto loader = make_loader(*set_, loader_options(raw), {.train = false});
    Pairs all;
    for (std::int64_t i = 0; i < set_->size(); ++i) {
      const Microbatch& batch = loader->next();
      all.emplace_back(*static_cast<const float*>(batch.at("input").data),
                       *static_cast<const float*>(batch.at("target").data));
    }
    return all;
  }
  void import(Given given) {
    raw_.reset();
    given.insert(given.end(), {{"input", folder_.file("a.h5")}, {"output", folder_.file("out.h5")}});
    (void)kHdf5Importer.run(Options::of(kHdf5Importer.settings, given));
  }
  std::unique_ptr<Dataset> set_;
};

TEST_F(Forecasts, a_series_continues_across_files_with_other_time_units) {
  write("a.h5", {0, 1, 2});
  write("b.h5", {3}, true);
  write("c.h5", {4, 5});
  EXPECT_EQ(pairs({"a.h5", "b.h5", "c.h5"}, {{"lead", "2"}}), (Pairs{{0, 2}, {1, 3}, {2, 4}, {3, 5}}));
  std::vector<std::int64_t> counts;
  for (const FileRange& file : set_->files()) counts.push_back(file.count);
  EXPECT_EQ(counts, (std::vector<std::int64_t>{3, 1, 0}));
}

TEST_F(Forecasts, gaps_and_restarts_end_a_series) {
  write("a.h5", {0, 1, 2, 4, 5});
  write("b.h5", {0, 1});
  EXPECT_EQ(pairs({"a.h5", "b.h5"}, {{"lead", "1"}}), (Pairs{{0, 1}, {1, 2}, {4, 5}, {0, 1}}));
  EXPECT_TRUE(has_note(*set_, "7 time steps in 3 series"));
  EXPECT_EQ(pairs({"a.h5", "b.h5"}, {{"lead", "1"}, {"series", "continuous"}}).size(), 6U);
  write("a.h5", {0, 31, 59, 90});
  EXPECT_EQ(pairs({"a.h5"}, {{"lead", "3"}}), (Pairs{{0, 90}})) << "months are regular";
}

TEST_F(Forecasts, no_pairs_and_other_time_steps_are_errors) {
  write("a.h5", {2, 1, 0});
  EXPECT_TRUE(mentions(refused({{"lead", "1"}}), "leaves no samples"));
  write("a.h5", {0, 1, 2});
  EXPECT_TRUE(mentions(refused({{"lead", "3"}}), "leaves no samples"));
  EXPECT_EQ(refused({{"lead", "1"}, {"input", "absent"}}).fault(), Fault::config);
  const auto trained = open({{"lead", "1"}});
  write("b.h5", {0, 2, 4});
  EXPECT_TRUE(mentions(error_of([&] {
                         (void)open_all({"b.h5"}, {{"lead", "1"}}, "/", trained.get());
                       }),
                       "steps of 2 d"));
}

TEST_F(Forecasts, files_without_times_are_separate_unless_declared_continuous) {
  fresh("a.h5").put_numbers("u", H5T_STD_I32LE, {2, 1}, {0, 1});
  fresh("b.h5").put_numbers("u", H5T_STD_I32LE, {2, 1}, {2, 3});
  EXPECT_EQ(pairs({"a.h5", "b.h5"}, {{"lead", "1"}}), (Pairs{{0, 1}, {2, 3}}));
  EXPECT_EQ(pairs({"a.h5", "b.h5"}, {{"lead", "1"}, {"series", "continuous"}}),
            (Pairs{{0, 1}, {1, 2}, {2, 3}}));
}

TEST_F(Forecasts, another_input_and_downsampling_keep_the_lead) {
  put_field(fresh(), {"t", "z"}, {});
  const Pairs expected{{0, 1}, {1, 2}};
  EXPECT_EQ(pairs({"a.h5"}, {{"lead", "1"}, {"input", "t"}, {"target", "z"}}), expected);
  EXPECT_EQ(set_->sample()[0].name, "t");
  EXPECT_EQ(pairs({"a.h5"}, {{"lead", "1"}, {"target", "z"}, {"downsample", "2"}, {"flip", "true"}}),
            expected);
  EXPECT_EQ(pairs({"a.h5"}, {{"lead", "1"}, {"target", "z"}}), expected);
  EXPECT_EQ(set_->sample()[0].name, "z") << "not the other variable";
}

TEST_F(Forecasts, an_import_keeps_gaps_and_held_out_steps_out_of_pairs) {
  write("a.h5", {0, 1, 2, 3, 4, 5, 7, 8, 9});
  import({{"tensors", "[field=/z]"}, { "held_back", "[2, 3]" }});
  EXPECT_EQ(pairs({"out.h5"}, {{"lead", "1"}}, "train"), (Pairs{{0, 1}, {4, 5}, {7, 8}, {8, 9}}));
  EXPECT_EQ(pairs({"out.h5"}, {{"lead", "1"}}, "validation"), (Pairs{{2, 3}}));
  import({{"validation_fraction", "0.2"}, { "samples_per_file", "3" }});
  EXPECT_EQ(pairs({"out-train-*.h5"}, {{"lead", "2"}, {"series", "continuous"}}, "train"),
            (Pairs{{0, 2}, {1, 3}, {2, 4}, {3, 5}}));
}

TEST_F(Forecasts, an_imported_ensemble_has_one_series_per_member) {
  fresh().put_numbers("u", H5T_IEEE_F32LE, {2, 3, 1}, {0, 1, 2, 10, 11, 12});
  import({{"tensors", "[field=/u]"}, { "sample_axes", "2" }});
  EXPECT_EQ(pairs({"out.h5"}, {{"lead", "1"}}, "train"), (Pairs{{0, 1}, {1, 2}, {10, 11}, {11, 12}}));
}

}  // namespace
}  // namespace lockstep::data::time_series_test
