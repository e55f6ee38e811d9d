// Runs `lockstep` in a container whose image need not have it. The installation of the binary wheel is
// mounted together with the MPI library in its environment. The *entry*, container.sh, then chooses
// the executable and the library inside the container.
#pragma once

#include <filesystem>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::launch {

/// The hidden command of `lockstep` that enters a container: KEY=VALUE... -- ARGUMENT...
inline constexpr std::string_view kContainerCommand = "in-container";
/// Where the wheel's installation is mounted. Its own path could hide the image's Python, as /opt/conda
/// would.
inline constexpr const char* kMountedPrefix = "/.lockstep";
/// Holds the entry's text.
inline constexpr const char* kEntryVariable = "LOCKSTEP_ENTRY";
/// The entry travels in a variable, which keeps it out of process lists and proves that variables arrive.
inline constexpr const char* kEntryCall =
    R"(eval "${LOCKSTEP_ENTRY:?is not set: the container must inherit the environment}")";
/// Set by the entry.
inline constexpr const char* kInContainerVariable = "LOCKSTEP_IN_CONTAINER";

struct Container {
  std::string apptainer = {};  ///< an image; or else:
  std::string command = {};    ///< a command prefix; an argument with {mount} is repeated for each mount
  std::string working_directory = {};  ///< empty: the current one
  /// Directories to mount at their own paths, if they exist. A file stands for its directory.
  std::vector<std::string> paths = {};
  std::vector<std::string> mounts = {};  ///< the user's: PATH or SOURCE:TARGET
  std::string python = {};               ///< the interpreter in the image; empty: none is needed
};

/// Returns the text of container.sh.
[[nodiscard]] const char* container_entry();

/// The prefix of `program` if it belongs to the binary wheel; otherwise empty.
[[nodiscard]] std::string wheel_prefix(const std::filesystem::path& program);

/// Apptainer's options for the GPUs of the node whose file system begins at `root`.
[[nodiscard]] std::vector<std::string> apptainer_gpu_options(const std::filesystem::path& root = "/");

/// The runtime's executable. Throws Fault::config for an invalid command prefix.
[[nodiscard]] std::string container_runtime(const Container& container);

/// The command that stands for `lockstep` in the container, on this node.
/// `program` is the host's executable. Throws Fault::config.
[[nodiscard]] std::vector<std::string> container_command(const Container& container,
                                                         const std::string& program);

/// Replaces this process with `lockstep ARGUMENT...` in the container. Throws Fault::config.
[[noreturn]] void exec_in_container(const Container& container, const std::string& program,
                                    const std::vector<std::string>& arguments);

/// The command that stands for `lockstep` in the container on any node, because it is completed there.
[[nodiscard]] std::vector<std::string> deferred_container_command(const Container& container,
                                                                  const std::string& program);
/// Completes and executes such a command. `arguments` follow kContainerCommand. Throws Fault::config.
[[noreturn]] void exec_deferred(const std::string& program, const std::vector<std::string>& arguments);

}  // namespace lockstep::launch
