// Dates and time units of the CF conventions, section 4.4. All text must be in lower case.
#pragma once

#include <optional>
#include <string>
#include <string_view>

namespace lockstep::data {

inline constexpr double kDay_s = 86400;

struct CalendarTime {
  int year = 0, month = 1, day = 1;
  double time_of_day_s = 0;  ///< in UTC, so a time zone can move it outside the day
};

struct TimeUnits {
  double step_s = 0;
  CalendarTime epoch;
};

/// The length of "hours", "min" or "s" in seconds; 0 for other words. Months and years have their mean
/// length.
[[nodiscard]] double seconds_in(std::string_view unit);

/// "2001-01-31", optionally with a time after a space, "t" or "_", and a time zone.
[[nodiscard]] std::optional<CalendarTime> parse_date(const std::string& text);

/// "hours since 1900-01-01 00:00:00".
[[nodiscard]] std::optional<TimeUnits> parse_time_units(const std::string& text);

/// The same for all calendars whose seconds_since_origin() can be compared.
[[nodiscard]] std::string timeline_of(const std::string& calendar);

/// Differences of the results are elapsed times, in any calendar of the conventions.
[[nodiscard]] double seconds_since_origin(const CalendarTime& time, const std::string& calendar);

}  // namespace lockstep::data
