#include "data/schema/cf/cf_calendar.h"

#include <algorithm>
#include <array>
#include <cctype>
#include <cstdlib>
#include <sstream>
#include <tuple>
#include <utility>

namespace lockstep::data {
namespace {

/// The offset of "", "z", "utc", "+05:30", "-6" or "+0530" from UTC.
std::optional<double> zone_offset_s(std::string zone) {
  if (zone.empty() || zone == "z" || zone == "utc" || zone == "gmt") return 0;
  const double sign = zone.starts_with('-') ? -1 : 1;
  if (zone.starts_with('-') || zone.starts_with('+')) zone.erase(0, 1);
  if (zone.empty() || zone.size() > 5 || zone.find_first_not_of("0123456789:") != std::string::npos)
    return {};
  const bool has_minutes = zone.size() > 2;
  std::erase(zone, ':');
  const auto digits = static_cast<int>(std::strtol(zone.c_str(), nullptr, 10));
  const int minutes = has_minutes ? digits / 100 * 60 + digits % 100 : digits * 60;
  return sign * 60 * minutes;
}

/// The Julian day number: Explanatory Supplement to the Astronomical Almanac.
int julian_day(const CalendarTime& time, bool gregorian) {
  const int before_march = time.month < 3 ? 1 : 0;
  const int year = time.year + 4800 - before_march, month = time.month + 12 * before_march - 3;
  const int days = time.day + (153 * month + 2) / 5 + 365 * year + year / 4;
  return gregorian ? days - year / 100 + year / 400 - 32045 : days - 32083;
}

}  // namespace

double seconds_in(std::string_view unit) {
  constexpr double kYear_s = 365.2425 * kDay_s;
  constexpr auto kUnitLengths = std::to_array<std::pair<std::string_view, double>>({{"year", kYear_s},
                                                                                    {"yr", kYear_s},
                                                                                    {"month", kYear_s / 12},
                                                                                    {"week", 7 * kDay_s},
                                                                                    {"day", kDay_s},
                                                                                    {"d", kDay_s},
                                                                                    {"hour", 3600},
                                                                                    {"hr", 3600},
                                                                                    {"h", 3600},
                                                                                    {"minute", 60},
                                                                                    {"min", 60},
                                                                                    {"second", 1},
                                                                                    {"sec", 1},
                                                                                    {"s", 1},
                                                                                    {"millisecond", 1e-3},
                                                                                    {"msec", 1e-3},
                                                                                    {"ms", 1e-3},
                                                                                    {"microsecond", 1e-6},
                                                                                    {"us", 1e-6},
                                                                                    {"nanosecond", 1e-9},
                                                                                    {"ns", 1e-9}});
  if (unit.size() > 2 && unit.ends_with('s')) unit.remove_suffix(1);
  const auto found = std::ranges::find_if(kUnitLengths, [&](const auto& each) { return each.first == unit; });
  return found == kUnitLengths.end() ? 0 : found->second;
}

std::optional<CalendarTime> parse_date(const std::string& text) {
  CalendarTime time;
  std::istringstream in(text);
  char first = 0, second = 0;
  in >> time.year >> first >> time.month >> second >> time.day;
  if (!in || first != second || (first != '-' && first != '/')) return {};
  if (time.year < -4713 || time.year > 9999 || time.month < 1 || time.month > 12 || time.day < 1 ||
      time.day > 31)
    return {};
  for (const double seconds : {3600, 60, 1}) {
    const int separator = in.peek();
    if (seconds == 3600 ? separator != ' ' && separator != 't' && separator != '_' : separator != ':') break;
    double value = 0;
    if (std::isdigit((in.ignore() >> std::ws).peek()) != 0) in >> value;
    time.time_of_day_s += value * seconds;
  }
  std::string zone;
  in >> zone;
  const auto offset_s = zone_offset_s(zone);
  if (!offset_s) return {};
  time.time_of_day_s -= *offset_s;
  return time;
}

std::optional<TimeUnits> parse_time_units(const std::string& text) {
  std::istringstream in(text);
  std::string step, since, date;
  std::getline(in >> step >> since, date);
  const auto epoch = parse_date(date);
  if (!epoch || seconds_in(step) == 0) return {};
  return TimeUnits{seconds_in(step), *epoch};
}

std::string timeline_of(const std::string& calendar) {
  if (calendar == "noleap" || calendar == "no_leap" || calendar == "365_day") return "365_day";
  if (calendar == "all_leap" || calendar == "366_day") return "366_day";
  return calendar == "360_day" ? calendar : "standard";
}

double seconds_since_origin(const CalendarTime& time, const std::string& calendar) {
  const std::string timeline = timeline_of(calendar);
  const auto in_year = [&](int year) {
    return julian_day({year, time.month, time.day}, true) - julian_day({year}, true);
  };
  int days = 0;
  if (timeline == "360_day") {
    days = 360 * time.year + 30 * time.month + time.day;
  } else if (timeline == "365_day") {
    days = 365 * time.year + in_year(2001);
  } else if (timeline == "366_day") {
    days = 366 * time.year + in_year(2000);
  } else {
    const bool reformed = std::tuple(time.year, time.month, time.day) >= std::tuple(1582, 10, 15);
    days = julian_day(time, calendar == "proleptic_gregorian" || (reformed && calendar != "julian"));
  }
  return kDay_s * days + time.time_of_day_s;
}

}  // namespace lockstep::data
