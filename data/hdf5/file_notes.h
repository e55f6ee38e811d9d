// Collects an importer's notes on its input files. Each is reported once, with the first file it applies to.
#pragma once

#include <map>
#include <string>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "data/hdf5/writer.h"

namespace lockstep::data {

class FileNotes {
 public:
  void add(const std::string& sentence, const std::string& path) { files_[sentence].push_back(path); }
  void tell(SetWriter& writer) const {
    for (const auto& [sentence, files] : files_) {
      const auto more = files.size() > 1 ? fmt::format(" and {} more", files.size() - 1) : "";
      writer.note(fmt::format("'{}'{}: {}", files.front(), more, sentence));
    }
  }

 private:
  std::map<std::string, std::vector<std::string>> files_;
};

}  // namespace lockstep::data
