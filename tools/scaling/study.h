// A scaling study: how long steps took in several launches of each point. scaling.json holds it as one value.
//
// A point is a number of ranks, a global batch and settings; a launch is one start of the program on it, a
// round a launch of every point. Strong and weak scaling are two selections of points.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "tools/report/statistics.h"

namespace lockstep::scaling {

/// Where the time of a step goes, in ms on the average rank.
struct Phases {
  double data = 0;  ///< compute had nothing to do because samples were late
  double forward = 0;
  double backward = 0;
  double update = 0;
  double exposed = 0;        ///< compute waited for sums
  double other = 0;          ///< the rest: gaps between kernels, the host
  double encoding = 0;       ///< by compressors, both ways; beside the others
  double communication = 0;  ///< the whole of it, hidden or not; beside the others
};

/// What keeps the average rank from working in a step, in ms. Together with its work they are the step. The
/// rank that comes last to the sums waits for no other, so what it still waits for them is communication, and
/// what the others wait longer than it is its lateness.
struct Waits {
  double communication = 0;
  double samples = 0;         ///< that every rank waited for
  double uneven_samples = 0;  ///< the last rank waited longer for its samples than others
  double uneven_work = 0;     ///< the last rank worked longer than the average
  [[nodiscard]] double all() const { return communication + samples + uneven_samples + uneven_work; }
};

/// One rank in the traced steps.
struct RankWork {
  double busy_ms = 0;     ///< a step, without waits
  double samples_ms = 0;  ///< it waited for samples
  double last = 0;        ///< share of the steps in which it came last to the sums
};

struct Launch {
  int round = 0;
  int call = 0;  ///< of `lockstep scale`, counted from 1: those of one follow each other; 0: nobody told
  /// Of the machine just before, where all ranks are on this one: cores that other programs used, and the
  /// rest.
  double other_cores = 0, idle_cores = 0;
  double step_ms = 0;  ///< median after warm-up; with exchanges every few steps the mean over whole periods
  double p95_ms = 0;
  std::int64_t steps = 0;     ///< that were timed
  std::int64_t left_out = 0;  ///< of the warm-up
  double wire_bytes = 0;      ///< a step, by rank 0; -1: nobody counts
  /// What a step takes longer than one that sends no gradients, both measured in turn; NaN: not compared.
  double exposed_ms = kUnknown;
  double traced_ms = 0;         ///< a step while it was traced; 0: no trace
  std::vector<RankWork> ranks;  ///< of the same steps
  double least_work_ms = 0;     ///< of the rank that worked least in each
  Waits waits;
  Phases phases;
};

struct Point {
  int ranks = 1;
  std::int64_t batch = 0;             ///< global
  std::vector<std::string> settings;  ///< of a sweep: "allreduce.name=ring"
  std::vector<Launch> launches;
  [[nodiscard]] bool same_as(const Point& other) const {
    return ranks == other.ranks && batch == other.batch && settings == other.settings;
  }
};

enum class Mode { strong, weak };
[[nodiscard]] const char* mode_name(Mode mode);

/// The points of one line of a figure, by growing ranks; the first is the reference.
struct Curve {
  Mode mode = Mode::strong;
  std::vector<std::string> settings;
  std::vector<std::size_t> points;  ///< positions in the study
};

/// A point that nobody measured.
struct Predicted {
  Mode mode = Mode::strong;
  int ranks = 1;
  std::int64_t batch = 0;  ///< global
  std::string schedule;    ///< the fastest
  double step_ms = 0;
  double compute_ms = 0;  ///< of the slowest rank
  double even_ms = 0;     ///< of the average rank
  double speedup = 1;     ///< against one rank
  [[nodiscard]] double efficiency() const { return speedup / ranks; }
};

/// The same point as the last of a mode, with other settings.
struct Alternative {
  Mode mode = Mode::strong;
  std::string settings;
  double gain = 1;  ///< times as many samples a second
};

struct Outlook {
  std::string machine;  ///< the link and nodes that it assumes
  std::vector<Predicted> points;
  std::vector<Alternative> alternatives;  ///< the best first
  std::vector<std::string> notes;         ///< what it is for, and what could not be forecast
};

struct Study {
  std::string recipe;                ///< its name
  std::string config;                ///< every setting in force
  std::string launcher;              ///< what started the ranks, with its options; empty: nobody told
  std::vector<std::string> machine;  ///< host, build and what the launches said of themselves, a line each
  std::vector<std::string> notes;    ///< sentences on how it was measured that readers should know
  std::vector<Curve> curves;
  std::vector<Point> points;
  Outlook outlook;  ///< empty: nobody asked for a forecast
  /// Adds to `machine` what it does not say yet: launches on other hosts have other facts.
  void add_facts(const std::vector<std::string>& facts);
  void add_note(const std::string& note);  ///< once; nothing for an empty one
};

/// The rule of synchronisation of a point; `recipe`: that of the recipe, which sweeps change.
[[nodiscard]] std::string sync_rule(const Point& point, const std::string& recipe);
/// "1 rank", "2 ranks".
[[nodiscard]] std::string ranks_text(int ranks);
/// "allreduce.name=ring, compress.name=int8"; empty for the recipe as it is.
[[nodiscard]] std::string settings_text(const std::vector<std::string>& settings);

/// The document that scaling.json holds, and back. The reader throws Fault::config for anything else; `file`
/// names it there.
[[nodiscard]] std::string study_text(const Study& study);
[[nodiscard]] Study read_study(const std::string& text, const std::string& file);

}  // namespace lockstep::scaling
