#include "trainer/builtin/shared_survey.h"

#include <algorithm>
#include <cstdio>
#include <iterator>
#include <unordered_map>

#include "core/random.h"
#include "core/system/host_clock.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "data/schema/open_samples.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/stage_in.h"

namespace lockstep::trainer {
namespace {

constexpr std::size_t kFilesPerRound = 128;  ///< per rank, between two looks at the stop request
constexpr double kSurveyProgressEvery_s = 5;
constexpr const char* kSurveyFormat = "lockstep file survey 2";
using RecordsByPath = std::unordered_map<std::string, std::string>;

/// Collective.
RecordsByPath earlier_records(const std::string& resumed, comm::Control& control) {
  const bool reads = control.rank() == 0 && !resumed.empty();
  const std::string content = reads ? read_small_file(resumed + "/" + kSurveyFile) : "";
  std::vector<std::string> items = data::unpack_records(control.broadcast(content));
  RecordsByPath records;
  if (items.empty() || items.back() != kSurveyFormat) return records;
  for (std::size_t i = 0; i + 1 < items.size(); i += 2)
    records.emplace(std::move(items[i]), std::move(items[i + 1]));
  return records;
}

/// Collective. Returns no paths unless all ranks see the same ones, and enough of them.
std::vector<std::string> common_paths(const std::vector<std::string>& patterns, comm::Control& control) {
  std::vector<std::string> paths;
  try {
    paths = data::expand_globs(patterns);
  } catch (const Error&) {  // opening the dataset reports it
    paths.clear();
  }
  const std::string hash = std::to_string(name_hash(data::pack_records(paths)));
  const bool differs = control.any(control.broadcast(hash) != hash);
  if (differs || paths.size() < data::kFewestSurveyedFiles) paths.clear();
  return paths;
}

/// Collective. Appends the records of the next files to `records`.
void survey_round(const std::vector<std::string>& paths, RecordsByPath& earlier, comm::Control& control,
                  std::vector<std::string>& records) {
  const auto ranks = static_cast<std::size_t>(control.size()),
             rank = static_cast<std::size_t>(control.rank());
  const std::size_t count = std::min(kFilesPerRound * ranks, paths.size() - records.size());
  std::vector<std::string> own;
  for (std::size_t i = count * rank / ranks; i < count * (rank + 1) / ranks; ++i) {
    const std::string& path = paths[records.size() + i];
    own.push_back(data::survey_file(path, paths.size(), earlier[path]));
  }
  for (const std::string& packed : control.gather(data::pack_records(own)))
    std::ranges::move(data::unpack_records(packed), std::back_inserter(records));
}

}  // namespace

bool surveys_files(const Config& config) {
  const Config asked = config.untracked();
  return data::can_survey(asked.section("data")) && !stages_copies(asked);
}

std::string SharedSurvey::make(const Config& config, comm::Control& control, const std::string& resumed,
                               const std::function<std::string()>& asked_to_stop) {
  if (!surveys_files(config)) return {};
  double reported_s = now_s();
  for (const char* section : {"data", "eval"}) {
    const std::vector<std::string> patterns = config.untracked().section(section).texts("files");
    std::vector<std::string> paths = patterns.empty() ? patterns : common_paths(patterns, control), records;
    if (paths.empty()) continue;
    RecordsByPath earlier = earlier_records(resumed, control);
    while (records.size() < paths.size()) {
      survey_round(paths, earlier, control, records);
      // A finished survey lets the run start, and stop with a checkpoint as usual.
      const std::string reason = asked_to_stop && records.size() < paths.size() ? asked_to_stop() : "";
      if (const std::vector<int> asked = control.ranks_where(!reason.empty()); !asked.empty())
        return control.broadcast(reason, asked.front());
      if (control.rank() != 0 || now_s() < reported_s + kSurveyProgressEvery_s) continue;
      reported_s = now_s();
      std::fprintf(stderr, "lockstep: has read the metadata of %zu of %zu files\n", records.size(),
                   paths.size());
    }
    for (std::size_t i = 0; control.rank() == 0 && i < paths.size(); ++i)
      stored_.insert(stored_.end(), {paths[i], records[i]});
    surveys_.push_back(data::FileSurvey::publish(patterns, std::move(paths), records));
  }
  return {};
}

void SharedSurvey::store(const std::string& run_directory) {
  if (stored_.empty()) return;
  stored_.emplace_back(kSurveyFormat);
  if (const std::error_code failure =
          replace_file(run_directory + "/" + kSurveyFile, data::pack_records(stored_)))
    log::debug("cannot store the survey of the data files: {}", failure.message());
  stored_ = {};
}

}  // namespace lockstep::trainer
