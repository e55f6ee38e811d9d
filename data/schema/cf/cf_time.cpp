#include "data/schema/cf/cf_time.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <set>
#include <sstream>
#include <utility>
#include <vector>

#include "core/error.h"
#include "data/name_words.h"
#include "data/numbers.h"
#include "data/schema/cf/cf_calendar.h"
#include "data/schema/cf/cf_grid.h"

namespace lockstep::data {
namespace {

constexpr const char* kDateUnits = "seconds since the origin of the calendar ";
constexpr const char* kDurationUnits = "s";

/// How a variable is related to the dataset, the closest first.
enum class TimeLink : std::uint8_t { scale, listed, sibling };

struct TimeVariable {
  Coordinate times;  ///< a scalar is repeated along the axis
  TimeLink link = TimeLink::sibling;
  bool scalar = false;
  bool reference = false;  ///< the start of a forecast, as opposed to the time at which it is valid
  bool lead = false;       ///< the time since that start
};

std::string lower_attribute(const Hdf5File& file, const std::string& path, const char* key) {
  return to_lower_ascii(file.attribute_shown(path, key));
}

std::string last_component(const std::string& path) { return path.substr(path.rfind('/') + 1); }

/// Whether the values can tell neighbouring samples apart: the date of a 12-hourly series cannot.
bool times_advance(const Coordinate& times) {
  std::size_t repeats = 0;
  for (std::size_t i = 1; i < times.values.size(); ++i)
    repeats += times.values[i] == times.values[i - 1] ? 1 : 0;
  return 3 * repeats < times.values.size();
}

/// Strings or, as in WRF's Times, rows of characters. Empty unless all are dates.
std::vector<double> read_text_dates(const Hdf5Array& array, const std::string& calendar) {
  constexpr std::int64_t kDatesPerRead = 1024;
  const std::int64_t rows = array.storage().shape[0];
  std::vector<double> values;
  for (std::int64_t first = 0; first < rows; first += kDatesPerRead) {
    for (const std::string& text : array.read_texts(first, std::min(kDatesPerRead, rows - first))) {
      const auto date = parse_date(to_lower_ascii(text));
      if (!date || text.find_first_of("-/") < 4) return {};  // "3-1-2" is an identifier
      values.push_back(seconds_since_origin(*date, calendar));
    }
  }
  return values;
}

/// The absolute time axis of CDO, in which 20010131.5 is noon of 31 January 2001.
double from_date_digits(double digits, const std::string& calendar) {
  const int date = static_cast<int>(std::clamp(digits, 0.0, 99991231.0));
  return seconds_since_origin({date / 10000, date / 100 % 100, date % 100, (digits - date) * kDay_s},
                              calendar);
}

/// A date that is written as an integer: YYYYMM, YYYYDDD, YYYYMMDD, or that followed by HH, HHMM or HHMMSS.
std::optional<double> from_integer_date(double number, const std::string& calendar) {
  constexpr int kFirstYear = 1500, kLastYear = 2500;  // other numbers are more likely to be identifiers
  if (!(number >= 1e5 && number < 1e14) || number != std::floor(number)) return {};
  const std::string digits = std::to_string(static_cast<std::int64_t>(number));
  const auto field = [&](std::size_t at, std::size_t length, int absent) {
    return at < digits.size() ? std::stoi(digits.substr(at, length)) : absent;
  };
  const int year = field(0, 4, 0), month = field(4, 2, 1), day = field(6, 2, 1), day_of_year = field(4, 3, 1);
  const int hour = field(8, 2, 0), minute = field(10, 2, 0), second = field(12, 2, 0);
  if (year < kFirstYear || year > kLastYear) return {};
  if (digits.size() == 7 && day_of_year >= 1 && day_of_year <= 366)
    return seconds_since_origin({year, 1, 1, (day_of_year - 1) * kDay_s}, calendar);
  const bool valid = digits.size() % 2 == 0 && month >= 1 && month <= 12 && day >= 1 && day <= 31 &&
                     hour <= 24 && minute < 60 && second < 60;
  if (!valid) return {};
  return seconds_since_origin({year, month, day, 3600.0 * hour + 60.0 * minute + second}, calendar);
}

/// Empty unless the variable is named like a time, and all its numbers are dates.
std::vector<double> read_integer_dates(const Hdf5File& file, const std::string& path,
                                       const std::string& units, const std::string& calendar) {
  const bool named = has_word(last_component(path), {"date", "dates", "datetime", "time", "times", "day",
                                                     "month", "ymd", "yyyymm", "yyyymmdd", "yyyymmddhh"});
  if (!units.starts_with("yyyy") && !(units.empty() && (named || is_time_variable(file, path)))) return {};
  std::vector<double> values = read_coordinate_numbers(file, path);
  for (double& value : values) {
    const auto date = from_integer_date(value, calendar);
    if (!date) return {};
    value = *date;
  }
  return values;
}

/// Without values if the variable is neither dates, durations nor declared as time.
Coordinate read_time_values(const Hdf5File& file, const std::string& path, const Hdf5Array& array) {
  const std::string units = lower_attribute(file, path, "units"),
                    calendar = lower_attribute(file, path, "calendar");
  Coordinate times{last_component(path), "time", kDateUnits + timeline_of(calendar), {}, {}};
  if (array.storage().type == "string") {
    times.values = read_text_dates(array, calendar);
    return times;
  }
  times.values = read_integer_dates(file, path, units, calendar);
  if (!times.values.empty()) return times;
  const auto dated = parse_time_units(units);
  const bool digits = units.starts_with("day as %y%m%d");
  const double step_s = seconds_in(units.substr(0, units.find(" since ")));
  if (!dated && !digits && step_s == 0 && !is_time_variable(file, path)) return times;
  times.values = read_coordinate_numbers(file, path);
  const double epoch_s = dated ? seconds_since_origin(dated->epoch, calendar) : 0;
  for (double& value : times.values) {
    if (digits) value = from_date_digits(value, calendar);
    if (dated || step_s > 0) value = epoch_s + value * (dated ? dated->step_s : step_s);
  }
  if (!dated && !digits) times.units = step_s > 0 ? kDurationUnits : units;
  return times;
}

class TimeSearch {
 public:
  TimeSearch(const Hdf5File& file, const std::string& dataset, int axis)
      : file_(file), dataset_(dataset), count_(file.dataset(dataset).storage().shape[axis]) {
    const std::vector<std::string> scales = file.scales(dataset);
    if (axis < std::ssize(scales)) scale_ = scales[static_cast<std::size_t>(axis)];
  }

  std::optional<Coordinate> find() {
    add(scale_, TimeLink::scale);
    if (const TimeVariable* valid = first(is_valid_time)) return valid->times;
    add_auxiliaries();
    if (const TimeVariable* valid = first(is_valid_time)) return valid->times;
    if (auto sum = reference_plus_lead()) return sum;
    if (const TimeVariable* only = count_ == 1 ? first(is_dated) : nullptr) return only->times;
    // Dates that repeat are still the times of the samples if the file says so.
    const TimeVariable* found = first([](const TimeVariable& each) {
      return are_dates(each.times) && !each.scalar &&
             (each.link == TimeLink::scale || (each.link == TimeLink::listed && !each.reference));
    });
    if (found == nullptr) found = best_undated();
    return found == nullptr ? std::nullopt : std::optional(found->times);
  }

 private:
  static bool is_dated(const TimeVariable& each) { return are_dates(each.times); }
  static bool is_valid_time(const TimeVariable& each) {
    return is_dated(each) && !each.reference && !each.scalar && times_advance(each.times);
  }

  template <class Predicate>
  [[nodiscard]] const TimeVariable* first(const Predicate& predicate) const {
    const auto found = std::ranges::find_if(variables_, predicate);
    return found == variables_.end() ? nullptr : &*found;
  }

  void add_auxiliaries() {
    const std::string group = dataset_.substr(0, dataset_.rfind('/') + 1);
    std::istringstream listed(file_.attribute_shown(dataset_, "coordinates"));
    for (std::string name; listed >> name;) {
      const bool is_near = file_.has_dataset(group + name);
      add(is_near ? group + name : name.starts_with('/') ? name : "/" + name, TimeLink::listed);
    }
    add(group + "time", TimeLink::sibling);
    for (const std::string& name : file_.datasets(group.empty() ? "/" : group))
      add(group + name, TimeLink::sibling);
  }

  void add(const std::string& path, TimeLink link) {
    if (path.empty() || !seen_.insert(path).second || !file_.has_dataset(path)) return;
    try {
      read(path, link);
    } catch (const Error&) {
      if (link == TimeLink::scale) throw;  // another variable need not be readable as times
    }
  }

  void read(const std::string& path, TimeLink link) {
    const Hdf5Array array = file_.dataset(path);
    const Shape& shape = array.storage().shape;
    const bool text = array.storage().type == "string";
    bool along =
        shape.rank() > 0 && shape[0] == count_ && (text ? shape.rank() <= 2 : shape.count() == count_);
    if (along && link != TimeLink::scale && !scale_.empty()) {
      const std::vector<std::string> scales = file_.scales(path);
      along = scales.empty() ? file_.attribute_shown(path, "CLASS").empty() : scales.front() == scale_;
    }
    if (!along && (text || shape.count() != 1)) return;
    TimeVariable variable{.times = read_time_values(file_, path, array), .link = link, .scalar = !along};
    if (variable.times.values.empty()) return;
    variable.times.values.resize(static_cast<std::size_t>(count_), double{variable.times.values.front()});
    const std::string standard = lower_attribute(file_, path, "standard_name");
    const auto named = [&](std::initializer_list<std::string_view> words) {
      return standard.empty() && has_word(variable.times.name, words);
    };
    variable.reference =
        standard == "forecast_reference_time" || named({"reftime", "ref", "reference", "init"});
    variable.lead = variable.times.units == kDurationUnits &&
                    (standard == "forecast_period" || (link == TimeLink::scale && standard.empty()) ||
                     named({"lead", "leadtime", "step", "timedelta", "forecast"}));
    // Other variables in seconds or days are data, such as the duration of sunshine.
    const bool is_time = are_dates(variable.times) || link == TimeLink::scale || variable.lead ||
                         is_time_variable(file_, path);
    if (is_time) variables_.push_back(std::move(variable));
  }

  [[nodiscard]] std::optional<Coordinate> reference_plus_lead() const {
    const TimeVariable* lead = first([](const TimeVariable& each) { return each.lead && !each.scalar; });
    if (lead == nullptr) lead = first([](const TimeVariable& each) { return each.lead; });
    const TimeVariable* start =
        first([](const TimeVariable& each) { return are_dates(each.times) && each.reference; });
    if (start == nullptr && lead != nullptr && !lead->scalar) start = first(is_dated);
    if (start == nullptr) return {};
    Coordinate sum = start->times;
    if (lead != nullptr) {
      sum.name += " + " + lead->times.name;
      for (std::size_t i = 0; i < sum.values.size(); ++i) sum.values[i] += lead->times.values[i];
    }
    return times_advance(sum) ? std::optional(sum) : std::nullopt;
  }

  /// Durations come before numbers without units, which may only count the samples. Constants are
  /// placeholders.
  [[nodiscard]] const TimeVariable* best_undated() const {
    for (const bool durations : {true, false}) {
      const TimeVariable* found = first([&](const TimeVariable& each) {
        const auto [least, most] = std::ranges::minmax(each.times.values);
        return !are_dates(each.times) && !each.scalar && (count_ == 1 || least < most) &&
               (each.times.units == kDurationUnits) == durations;
      });
      if (found != nullptr) return found;
    }
    return nullptr;
  }

  const Hdf5File& file_;
  std::string dataset_, scale_;
  std::int64_t count_;
  std::set<std::string> seen_;
  std::vector<TimeVariable> variables_;  ///< in order of their link
};

}  // namespace

bool is_time_variable(const Hdf5File& file, const std::string& path) {
  const std::string standard = lower_attribute(file, path, "standard_name");
  return lower_attribute(file, path, "units").find(" since ") != std::string::npos ||
         lower_attribute(file, path, "axis") == "t" ||
         lower_attribute(file, path, "_CoordinateAxisType") == "time" || standard == "time" ||
         standard == "forecast_reference_time" || !file.attribute_shown(path, "calendar").empty() ||
         to_lower_ascii(last_component(path)) == "time";
}

bool are_dates(const Coordinate& times) { return times.units.starts_with(kDateUnits); }

std::optional<Coordinate> find_times(const Hdf5File& file, const std::string& dataset, int axis) {
  if (file.dataset(dataset).storage().shape.count() == 0) return {};
  return TimeSearch(file, dataset, axis).find();
}

std::optional<Coordinate> times_without_units(const Hdf5File& file, const std::string& scale) {
  if (scale.empty() || !file.has_dataset(scale) || !lower_attribute(file, scale, "units").empty()) return {};
  Coordinate times{last_component(scale), "time", "", {}, read_coordinate_numbers(file, scale)};
  const std::vector<double>& values = times.values;
  if (values.size() < 2 || !(values.front() < values.back()) || !std::ranges::is_sorted(values)) return {};
  const bool counts =
      values.front() <= 1 && values.back() - values.front() + 1 == static_cast<double>(values.size());
  return counts ? std::nullopt : std::optional(times);
}

}  // namespace lockstep::data
