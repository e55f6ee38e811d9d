#include "trainer/report/progress.h"

#include <cmath>
#include <utility>

namespace lockstep::trainer {

bool Progress::note_evaluation(double value, bool larger_is_better) {
  const bool repeated = evaluated == done;
  evaluated = done;
  const bool better = !std::isnan(value) &&  // nothing would ever be better than that
                      (!best || (larger_is_better ? value > *best : value < *best));
  if (better) {
    best = value;
    best_step = done;
    worse = 0;
  } else if (!repeated) {
    ++worse;
  }
  return better;
}

namespace {

constexpr std::pair<const char*, double SpentTime::*> kSpent[] = {{"start", &SpentTime::start},
                                                                  {"data", &SpentTime::data},
                                                                  {"steps", &SpentTime::steps},
                                                                  {"evaluation", &SpentTime::evaluation},
                                                                  {"saving", &SpentTime::saving}};

}  // namespace

void Progress::save(StateWriter& writer) const {
  writer.integer("skips", skips);
  writer.integer("judged", evaluated);
  if (global_batch > 0) writer.integer("global_batch", global_batch);
  if (more_samples != 0) writer.integer("more_samples", more_samples);
  if (wire_bytes > 0) writer.integer("wire_bytes", wire_bytes);
  if (!split.empty()) writer.integers("split", split);
  StateWriter seconds = writer.scope("spent");
  for (const auto& [name, part] : kSpent)
    if (spent.total() > 0) seconds.real(name, spent.*part);
  if (!reached.empty()) writer.text("reached", reached);
  writer.integer("worse", worse);  // also 0: later.h5 hides the count from before the evaluation
  if (!criterion.empty()) writer.text("judged_by", criterion);
  for (std::size_t i = 0; i < latest.size(); ++i) {
    StateWriter result = writer.scope("latest").scope(std::to_string(i));
    result.text("name", latest[i].first);
    result.real("value", latest[i].second);
  }
  if (plateau.scale != 1 || plateau.bad > 0 || plateau.cooldown > 0 || !std::isnan(plateau.best)) {
    StateWriter state = writer.scope("plateau");
    state.real("scale", plateau.scale);
    state.real("best", plateau.best);
    state.integer("bad", plateau.bad);
    state.integer("cooldown", plateau.cooldown);
  }
  if (best) writer.real("best", *best);
  if (best_step) writer.integer("best_step", *best_step);
}

void Progress::load(const StateReader& reader, std::int64_t step) {
  skips = reader.integer("skips");
  rescued = reader.has("rescued");
  const StateReader seconds = reader.scope("spent");
  for (const auto& [name, part] : kSpent)
    if (seconds.has(name)) spent.*part = seconds.real(name);
  if (reader.has("split")) split = reader.integers("split");
  if (reader.has("reached")) reached = reader.text("reached");
  for (int i = 0; reader.scope("latest").scope(std::to_string(i)).any(); ++i) {
    const StateReader result = reader.scope("latest").scope(std::to_string(i));
    latest.emplace_back(result.text("name"), result.real("value"));
  }
  if (reader.has("best_step")) best_step = reader.integer("best_step");
  if (const StateReader state = reader.scope("plateau"); state.any())
    plateau = {state.real("scale"), state.real("best"), state.integer("bad"), state.integer("cooldown")};
  if (criterion.empty() && reader.has("judged_by")) criterion = reader.text("judged_by");
  if (!reader.has("judged_by") || reader.text("judged_by") == criterion) {
    if (reader.has("best")) best = reader.real("best");
    if (reader.has("worse")) worse = reader.integer("worse");
  } else {
    plateau = {.scale = plateau.scale};
  }
  if (reader.has("wire_bytes")) wire_bytes = reader.integer("wire_bytes");
  if (reader.has("more_samples")) more_samples = reader.integer("more_samples");
  if (global_batch > 0 && reader.has("global_batch"))
    more_samples += step * (reader.integer("global_batch") - global_batch);
  first = next = done = saved = step;
  evaluated = reader.has("judged") ? reader.integer("judged") : step;
}

double seconds_left(double elapsed_s, std::int64_t first, std::int64_t done, std::int64_t steps) {
  return elapsed_s / static_cast<double>(done - first) * static_cast<double>(steps - done);
}

}  // namespace lockstep::trainer
