#include "job/saves/content_hash.h"

#include <lzma.h>
#include <spdlog/fmt/fmt.h>

#include <cstdint>
#include <vector>

#include "core/system/input_file.h"

namespace lockstep::trainer::saves {

std::string content_hash(const std::filesystem::path& file, const std::atomic<bool>& is_cancelled) {
  constexpr std::streamsize kBlockBytes = 1 << 18;  // stays in the cache between the read and the hash
  std::ifstream stream = open_if_regular(file);
  std::vector<char> block(kBlockBytes);
  std::uint64_t crc = 0;
  std::int64_t size = 0;
  while (stream && !is_cancelled) {
    const std::streamsize bytes = stream.read(block.data(), kBlockBytes).gcount();
    crc =
        lzma_crc64(reinterpret_cast<const std::uint8_t*>(block.data()), static_cast<std::size_t>(bytes), crc);
    size += bytes;
  }
  return stream.eof() && !stream.bad() ? fmt::format("{}-{:016x}", size, crc) : "";
}

}  // namespace lockstep::trainer::saves
