// Studies whose answer is known: launches are made from a model of the machine, not measured.
#pragma once

#include <algorithm>
#include <functional>
#include <string>
#include <vector>

#include "analysis/scaling/plan.h"
#include "analysis/scaling/run_times.h"

namespace lockstep::scaling {

inline bool holds(const std::string& text, const std::string& part) {
  return text.find(part) != std::string::npos;
}

/// What a rank does in a step, in ms.
struct MadeWork {
  double samples = 0;  ///< it waits for them
  double work = 80;
};

struct MadeMachine {
  std::function<MadeWork(int rank, int step)> work = [](int, int) { return MadeWork{}; };
  double sums = 0;  ///< ms from when the last rank is there until all have them
};

/// Traces of all ranks: they begin a step together, and leave the sums together.
inline std::vector<std::vector<Span>> made_traces(const MadeMachine& machine, int ranks, int steps = 9) {
  std::vector<std::vector<Span>> all(static_cast<std::size_t>(ranks));
  double begin = 5;
  for (int step = 0; step < steps; ++step) {
    double last = 0;
    for (int rank = 0; rank < ranks; ++rank) {
      const MadeWork own = machine.work(rank, step);
      last = std::max(last, begin + own.samples + own.work);
    }
    const double end = last + machine.sums;
    for (int rank = 0; rank < ranks; ++rank) {
      const MadeWork own = machine.work(rank, step);
      const double fed = begin + own.samples, half = fed + own.work / 2, done = fed + own.work;
      auto& spans = all[static_cast<std::size_t>(rank)];
      spans.push_back({"host", "wait for data", step, begin, fed});
      spans.push_back({"compute", "forward conv", step, fed, half});
      spans.push_back({"compute", "backward conv", step, half, done});
      spans.push_back({"communication", "bucket 0", step, done, end});
      spans.push_back({"compute", "wait for sums", step, done, end});
    }
    begin = end;
  }
  return all;
}

/// A launch of that machine.
inline Launch made_launch(const MadeMachine& machine, int ranks, int round = 0) {
  Launch launch{.round = round, .steps = 44, .left_out = 10};
  add_traces(made_traces(machine, ranks), launch);
  launch.step_ms = launch.p95_ms = launch.traced_ms;
  return launch;
}

/// Adds a launch a round to every point.
inline void measure_made(Study& study, int rounds,
                         const std::function<MadeMachine(const Point& point, int round)>& machine) {
  for (Point& point : study.points)
    for (int round = 0; round < rounds; ++round)
      point.launches.push_back(made_launch(machine(point, round), point.ranks, round));
}

/// All ranks work as long.
inline MadeMachine even(double work, double sums = 0) {
  return {[work](int, int) { return MadeWork{.work = work}; }, sums};
}

}  // namespace lockstep::scaling
