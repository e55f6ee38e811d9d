// Runs `lockstep` in a container whose image need not contain Lockstep. The installation of the binary wheel
// is mounted together with the MPI library in its environment. The *entry*, container.sh, then chooses the
// executable and the library inside the container.
#pragma once

#include <filesystem>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::launch {

/// The hidden command of `lockstep` that enters a container: KEY=VALUE... -- ARGUMENT...
inline constexpr std::string_view kContainerCommand = "in-container";
/// The mount point of the wheel's installation. A mount at its own path, such as /opt/conda, could hide the
/// image's Python.
inline constexpr const char* kMountedPrefix = "/.lockstep";
/// The environment variable that holds the text of the entry script.
inline constexpr const char* kEntryVariable = "LOCKSTEP_ENTRY";
/// The shell command that runs the entry script. Passing the script in a variable keeps it out of process
/// lists, and shows that the container inherits the environment.
inline constexpr const char* kEntryCall =
    R"(eval "${LOCKSTEP_ENTRY:?is not set: the container must inherit the environment}")";
/// The entry script sets this variable inside the container.
inline constexpr const char* kInContainerVariable = "LOCKSTEP_IN_CONTAINER";

struct Container {
  std::string apptainer = {};  ///< an Apptainer image; either this or `command` is set
  std::string command = {};    ///< a command prefix; an argument with {mount} is repeated for each mount
  std::string working_directory = {};  ///< empty: the current one
  /// Directories to mount at their own paths, if they exist. A file stands for its directory.
  std::vector<std::string> paths = {};
  std::vector<std::string> mounts = {};  ///< the user's: PATH or SOURCE:TARGET
  std::string python = {};               ///< the interpreter in the image; empty: none is needed
};

/// Returns the text of container.sh.
[[nodiscard]] const char* container_entry();

/// Returns the prefix of `program` if it belongs to the binary wheel; otherwise empty.
[[nodiscard]] std::string wheel_prefix(const std::filesystem::path& program);

/// Returns Apptainer's options for the GPUs of the node whose file system begins at `root`.
[[nodiscard]] std::vector<std::string> apptainer_gpu_options(const std::filesystem::path& root = "/");

/// Returns the runtime's executable. Throws Fault::config for an invalid command prefix.
[[nodiscard]] std::string container_runtime(const Container& container);

/// Returns the command that runs `lockstep` in the container on this node. `program` is the host's
/// executable. Throws Fault::config.
[[nodiscard]] std::vector<std::string> container_command(const Container& container,
                                                         const std::string& program);

/// Replaces this process with `lockstep ARGUMENT...` in the container. Throws Fault::config.
[[noreturn]] void exec_in_container(const Container& container, const std::string& program,
                                    const std::vector<std::string>& arguments);

/// Returns a command that runs `lockstep` in the container on any node. The runtime's options are chosen only
/// when the command runs, because they depend on the node.
[[nodiscard]] std::vector<std::string> deferred_container_command(const Container& container,
                                                                  const std::string& program);
/// Completes and executes a command of deferred_container_command(). `arguments` are those after
/// kContainerCommand. Throws Fault::config.
[[noreturn]] void exec_deferred(const std::string& program, const std::vector<std::string>& arguments);

}  // namespace lockstep::launch
