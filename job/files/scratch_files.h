// Temporary files on a node-local disk. They are anonymous (O_TMPFILE) while being written, so their space is
// freed however the process exits, and are linked only while other ranks open them. On file systems without
// anonymous files they are stored in a directory, which the next run on the node removes if this one is
// killed.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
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
  /// With `kept`, the files have names from the start and hold no descriptors, so there can be any number of
  /// them. `tree` is like `kept`, but each name is a path relative to the directory.
  enum class Names : std::uint8_t { lent, kept, tree };
  /// Reserves the space. Throws Fault::data if `place` is not a writable directory or has too little space.
  /// `on_folder` gets the path of the directory before it has any file. The directory is not created again if
  /// it is removed.
  ScratchFiles(std::string place, std::vector<File> files, Names names = Names::lent,
               std::function<void(const char*)> on_folder = {});
  ScratchFiles(const ScratchFiles&) = delete;
  ScratchFiles& operator=(const ScratchFiles&) = delete;
  /// Unlinks any remaining files; their space is freed when the last process closes them.
  ~ScratchFiles();

  [[nodiscard]] const std::string& name(std::size_t file) const { return files_[file].name; }
  /// Each throws Fault::data with the system's reason.
  void write(std::size_t file, std::int64_t offset, std::span<const std::byte> bytes) const;
  void read(std::size_t file, std::int64_t offset, std::span<std::byte> into) const;
  /// Links the files into a new directory, as in DIRECTORY/0/weather.h5, and returns the directory.
  [[nodiscard]] std::string link_files();
  /// The path of a file in that directory.
  [[nodiscard]] static std::string path_in(const std::string& folder, std::size_t file,
                                           const std::string& name) {
    return folder + "/" + std::to_string(file) + "/" + name;
  }
  /// Unlinks and closes the files. They remain valid for processes that have them open.
  void release() noexcept;

 private:
  [[nodiscard]] std::string path_of(std::size_t file) const {
    return is_tree_ ? folder_ + "/" + files_[file].name : path_in(folder_, file, files_[file].name);
  }
  void make_folder();
  void check_space() const;
  void open(std::size_t file);
  /// Valid until the next call.
  [[nodiscard]] int descriptor_of(std::size_t file) const;
  /// Includes the errno message.
  [[nodiscard]] Error failure(const std::string& what) const;

  std::string place_, folder_;
  std::vector<File> files_;
  std::function<void(const char*)> on_folder_;
  mutable std::vector<int> descriptors_;  ///< of named files only the current one is open; the others are -1
  mutable std::size_t current_ = 0;
  int lock_ = -1;       ///< marks the directory as in use
  bool named_ = false;  ///< by request, or because the file system has no anonymous files
  bool is_tree_ = false;
};

}  // namespace lockstep::trainer
