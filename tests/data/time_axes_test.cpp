// The times of samples are found by units and attributes, whatever the variables are called.
#include <gtest/gtest.h>

#include <numeric>
#include <random>

#include "data/schema/cf/cf_calendar.h"
#include "data/schema/cf/cf_time.h"
#include "tests/data/sample_files.h"

namespace lockstep::data::time_axes_test {
namespace {

using Values = std::vector<double>;

/// Five samples of 'z' along the dimension 'record'. With a gap after the third, they make three pairs.
class TimeAxes : public SampleFiles {
 protected:
  static constexpr const char* kHours = "hours since 2001-01-01";
  const Values gap_{0, 6, 12, 48, 54};

  void begin(const Values& index = {0, 1, 2, 3, 4}, const Given& attributes = {},
             const std::string& dimension = "record") {
    fresh().put_numbers("z", H5T_IEEE_F32LE, {5, 1}, {0, 1, 2, 3, 4});
    raw_->put_numbers("x", H5T_IEEE_F32LE, {1}, {0});
    put(dimension, index, attributes);
    put_scales(*raw_, "z", {dimension, "x"});
  }
  void put(const std::string& name, const Values& values, const Given& attributes,
           const std::string& along = "") {
    raw_->put_numbers(name, H5T_IEEE_F64LE, {values.size()}, values);
    for (const auto& [key, text] : attributes) put_text_attribute(*raw_, name, key.c_str(), text);
    if (!along.empty()) put_scales(*raw_, name, {along});
  }
  std::int64_t pairs() {
    return open({{"lead", "1"}, {"target", "z"}}, "/", nullptr, Targets::numbers)->size();
  }
};

TEST_F(TimeAxes, a_dimension_is_time_by_its_attributes) {
  for (const Given& attributes : std::vector<Given>{
           {{"units", kHours}}, {{"axis", "T"}}, {{"standard_name", "time"}}, {{"units", "hours"}}}) {
    begin(gap_, attributes);
    EXPECT_EQ(pairs(), 3) << attributes[0].second;
  }
  begin(gap_, {{"units", "m"}});
  EXPECT_EQ(pairs(), 4);
}

TEST_F(TimeAxes, auxiliary_dates_are_preferred_to_an_index_called_time) {
  begin({0, 1, 2, 3, 4}, {}, "time");
  put("valid_time", gap_, {{"units", kHours}}, "time");
  EXPECT_EQ(pairs(), 3);
  begin({0, 0, 0, 0, 0}, {}, "time");
  EXPECT_EQ(pairs(), 4) << "placeholders are no times";
}

TEST_F(TimeAxes, data_in_time_units_and_other_dimensions_are_not_the_time) {
  begin();
  put("sunshine", gap_, {{"units", "hours"}}, "record");
  put("issued", Values(5, 7), {{"units", kHours}}, "record");
  put("station", {0, 1, 2, 3, 4}, {});
  put("built", gap_, {{"units", kHours}}, "station");
  EXPECT_EQ(pairs(), 4);
}

TEST_F(TimeAxes, a_character_array_holds_dates) {
  begin();
  const std::string times =
      "2001-01-31_12:00:002001-01-31_18:00:002001-02-01_00:00:002001-02-03_00:00:002001-02-03_06:00:00";
  {
    const auto dataset = raw_->make("Times", H5T_C_S1, {5, 19});
    ASSERT_GE(H5Dwrite(dataset.id(), H5T_C_S1, H5S_ALL, H5S_ALL, H5P_DEFAULT, times.data()), 0);
  }
  EXPECT_EQ(pairs(), 3);
}

TEST_F(TimeAxes, the_lead_time_is_added_to_the_reference_time) {
  begin();
  put("a", {0, 0, 0, 1, 1}, {{"units", "days since 2001-1-1"}, {"standard_name", "forecast_reference_time"}},
      "record");
  put("b", {0, 6, 12, 0, 6}, {{"units", "hours"}, {"standard_name", "forecast_period"}}, "record");
  raw_.reset();
  const auto times = find_times(Hdf5File::open(folder_.file("a.h5")), "/z", 0);
  ASSERT_TRUE(times.has_value());
  EXPECT_EQ(times->values[4] - times->values[0], 30 * 3600);
  EXPECT_EQ(pairs(), 3);
}

TEST_F(TimeAxes, the_end_of_february_is_no_gap_in_any_calendar) {
  for (const char* calendar : {"noleap", "360_day", "all_leap", "julian", "standard"}) {
    begin({0, 1, 2, 3, 4}, {{"units", "days since 2000-02-27"}, {"calendar", calendar}});
    EXPECT_EQ(pairs(), 4) << calendar;
  }
  begin({20010227, 20010228, 20010301, 20010305, 20010306}, {{"units", "day as %Y%m%d.%f"}});
  EXPECT_EQ(pairs(), 3);
}

TEST_F(TimeAxes, integers_are_read_as_dates) {
  // Each crosses the end of a month or year, and has one gap.
  for (const Values& dates : std::vector<Values>{
           {20011101, 20011201, 20020101, 20020601, 20020701},
           {200111, 200112, 200201, 200206, 200207},
           {2001364, 2001365, 2002001, 2002005, 2002006},
           {2001013112, 2001013118, 2001020100, 2001020200, 2001020206},
           {20010131235930, 20010201000000, 20010201000030, 20010201000500, 20010201000530}}) {
    begin(dates, {}, "date");
    EXPECT_EQ(pairs(), 3) << dates[0];
    begin();
    put("obs_date", dates, {}, "record");
    EXPECT_EQ(pairs(), 3) << dates[0];
  }
}

TEST_F(TimeAxes, an_axis_without_units_is_checked_or_reported) {
  const auto notes = [&] {
    const auto set = open({{"lead", "1"}, {"target", "z"}}, "/", nullptr, Targets::numbers);
    return std::accumulate(set->notes().begin(), set->notes().end(), std::string());
  };
  begin({1990, 1991, 1992, 2000, 2001}, {}, "year");
  EXPECT_EQ(pairs(), 3);
  EXPECT_EQ(notes().find("not checked"), std::string::npos);
  for (const Values& unusable : {Values{0, 1, 2, 3, 4}, Values{7, 3, 9, 1, 4}}) {
    begin(unusable);
    EXPECT_EQ(pairs(), 4);
    EXPECT_NE(notes().find("no times along 'record', so they were not checked"), std::string::npos);
  }
}

TEST(Calendars, elapsed_days_equal_those_of_cftime) {
  // cftime.date2num(cftime.datetime(2000, 3, 1, calendar=c), "days since 1500-01-01", c)
  const std::vector<std::pair<std::string, double>> expected{
      {"standard", 182672}, {"proleptic_gregorian", 182681},
      {"julian", 182685},   {"noleap", 182559},
      {"all_leap", 183060}, {"360_day", 180060}};
  for (const auto& [calendar, days] : expected)
    EXPECT_EQ(seconds_since_origin({2000, 3, 1}, calendar) - seconds_since_origin({1500, 1, 1}, calendar),
              days * kDay_s)
        << calendar;
}

TEST(Calendars, units_have_time_zones_and_damaged_ones_stay_in_range) {
  const std::string text = "seconds since 1992-10-8 15:15:42.5 -6:00";  // the example of the conventions
  EXPECT_EQ(parse_time_units(text).value().epoch.time_of_day_s, 21 * 3600 + 15 * 60 + 42.5);
  EXPECT_FALSE(parse_time_units("minutes since simulation start").has_value());
  const std::string_view symbols = "09-:. t+";
  std::mt19937 random(11);
  for (int trial = 0; trial < 500; ++trial) {
    std::string damaged = text;
    for (int i = 0; i < 3; ++i) damaged[random() % damaged.size()] = symbols[random() % symbols.size()];
    const CalendarTime epoch = parse_time_units(damaged).value_or(TimeUnits{}).epoch;
    EXPECT_TRUE(epoch.month >= 1 && epoch.month <= 12 && std::isfinite(seconds_since_origin(epoch, "")))
        << damaged;
  }
}

}  // namespace
}  // namespace lockstep::data::time_axes_test
