// Files on a node's own disk that leave nothing behind. They have no names while they are written, so the
// system frees their space however the process ends; a name is lent only while other ranks open them. On file
// systems that know no nameless files they lie in a folder, which the next run on the node removes if this
// one is killed.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "core/error.h"

namespace lockstep::trainer {

class ScratchFiles {
 public:
  struct File {
    std::string name;
    std::int64_t bytes = 0;
  };
  /// `kept`: the files have names from the start and hold no descriptors, so there can be any number of them.
  enum class Names : std::uint8_t { lent, kept };
  /// Reserves the space. Throws Fault::data when `place` is no folder that can be written, or has too little.
  ScratchFiles(std::string place, std::vector<File> files, Names names = Names::lent);
  ScratchFiles(const ScratchFiles&) = delete;
  ScratchFiles& operator=(const ScratchFiles&) = delete;
  /// Removes what is left of names, and the files once nobody has them open.
  ~ScratchFiles();

  [[nodiscard]] const std::string& name(std::size_t file) const { return files_[file].name; }
  /// Each throws Fault::data with the system's reason.
  void write(std::size_t file, std::int64_t offset, std::span<const std::byte> bytes) const;
  void read(std::size_t file, std::int64_t offset, std::span<std::byte> into) const;
  /// Gives the files names in a new folder and returns it: FOLDER/0/weather.h5.
  [[nodiscard]] std::string lend_names();
  /// Where a file lies in that folder.
  [[nodiscard]] static std::string path_in(const std::string& folder, std::size_t file,
                                           const std::string& name) {
    return folder + "/" + std::to_string(file) + "/" + name;
  }
  /// Takes the names back and closes the files: they last as long as somebody has them open.
  void release() noexcept;

 private:
  [[nodiscard]] std::string path_of(std::size_t file) const {
    return path_in(folder_, file, files_[file].name);
  }
  void make_folder();
  void check_space() const;
  void open(std::size_t file);
  /// Valid until the next call.
  [[nodiscard]] int descriptor_of(std::size_t file) const;
  /// With the system's reason.
  [[nodiscard]] Error failure(const std::string& what) const;

  std::string place_, folder_;
  std::vector<File> files_;
  mutable std::vector<int> descriptors_;  ///< of named files only the current one is open; the others are -1
  mutable std::size_t current_ = 0;
  int lock_ = -1;       ///< of the folder: it is in use
  bool named_ = false;  ///< by request, or because the file system knows no nameless files
};

}  // namespace lockstep::trainer
