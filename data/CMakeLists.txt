# Floor 1: data sets in and out, sharding, augmentation, prefetch, tokenizers. Knows no ranks and no models.
foreach(codec IN ITEMS jpeg png tiff webp bmp)
  string(TOUPPER ${codec} package)
  if(${package}_FOUND)
    list(APPEND codecs codec/${codec}.cpp)
  else()
    list(APPEND codecs codec/no_${codec}.cpp)
  endif()
endforeach()
lockstep_library(
  data
  SOURCES
    # What reads and writes JSON stands side by side: joined, these share its templates.
    text/bpe.cpp
    text/tokenizer.cpp
    table/schema.cpp
    inference/sample_schema.cpp
    table/cells.cpp
    table/encoder.cpp
    table/layout.cpp
    numbers.cpp
    table/plan.cpp
    inference/unlabelled_rows.cpp
    table/survey.cpp
    loader/assemble.cpp
    loader/assemble_fields.cpp
    loader/assemble_samples.cpp
    loader/assemble_tokens.cpp
    loader/augment.cpp
    text/bpe_pieces.cpp
    io/bytes_file.cpp
    schema/cf/cf_conventions.cpp
    schema/cf/cf_coordinates.cpp
    schema/cf/cf_packing.cpp
    io/file_kind.cpp
    io/numpy_header.cpp
    io/offset_file.cpp
    io/text_file.cpp
    text/text_reader.cpp
    text/text_writer.cpp
    text/token_file.cpp
    text/token_header.cpp
    codec/codec.cpp
    codec/exif.cpp
    hdf5/hdf5_array.cpp
    schema/hdf5_dataset.cpp
    hdf5/hdf5_file.cpp
    hdf5/hdf5_numbers.cpp
    hdf5/hdf5_open.cpp
    schema/check_labels.cpp
    schema/class_labels.cpp
    io/globs.cpp
    hdf5/hdf5_scales.cpp
    hdf5/hdf5_texts.cpp
    hdf5/hdf5_types.cpp
    image/image_labels.cpp
    image/image_listing.cpp
    image/image_report.cpp
    image/image_tree.cpp
    hdf5/hdf5_walk.cpp
    import/import_images.cpp
    import/import_samples.cpp
    import/info.cpp
    import/info_reading.cpp
    import/labelled_images.cpp
    schema/layout.cpp
    loader/loader.cpp
    schema/missing.cpp
    inference/unlabelled_arrays.cpp
    inference/unlabelled_images.cpp
    inference/unlabelled_samples.cpp
    io/other_formats.cpp
    schema/open_samples.cpp
    schema/open_target.cpp
    schema/read_inputs.cpp
    schema/read_targets.cpp
    hdf5/output_file.cpp
    resample.cpp
    hdf5/row_reader.cpp
    hdf5/row_writer.cpp
    schema/schema_check.cpp
    sampler.cpp
    schema/scales.cpp
    schema/stacked_tensor.cpp
    loader/sample_inputs.cpp
    split.cpp
    image/split_folders.cpp
    split_names.cpp
    image/square_image.cpp
    schema/split_location.cpp
    schema/split_tensors.cpp
    schema/statistics.cpp
    loader/store_images.cpp
    schema/stored_tensor.cpp
    tensor_names.cpp
    import/tools.cpp
    io/utf8.cpp
    hdf5/self_contained.cpp
    hdf5/writer.cpp
    text/tokenizer_json.cpp
    io/zip_archive.cpp
    name_words.cpp
    text/json_documents.cpp
    image/label_list.cpp
    image/image_depth.cpp
    io/numpy_array.cpp
    hdf5/numpy_hdf5.cpp
    grid.cpp
    schema/cf/cf_grid.cpp
    schema/cf/grid_alignment.cpp
    schema/set_alignment.cpp
    hdf5/hdf5_gaps.cpp
    schema/unwritten_data.cpp
  ALONE import/import_cifar.cpp import/import_hdf5.cpp import/import_idx.cpp import/import_table.cpp import/import_text.cpp import/import_tokens.cpp loader/loader_settings.cpp import/noise.cpp import/weather.cpp
        hdf5/hdf5_filters.cpp import/import_numpy.cpp
        # A test puts others in their place.
        ${codecs}
  LINKS lockstep::core
  PRIVATE_LINKS
    lockstep_hdf5
    ZLIB::ZLIB
    LibLZMA::LibLZMA
    nlohmann_json::nlohmann_json
    PkgConfig::PCRE2
    PkgConfig::LIBZIP
    PkgConfig::ZSTD
    $<$<BOOL:${JPEG_FOUND}>:JPEG::JPEG>
    $<$<BOOL:${PNG_FOUND}>:PNG::PNG>
    $<$<BOOL:${TIFF_FOUND}>:TIFF::TIFF>
    $<$<BOOL:${WEBP_FOUND}>:PkgConfig::WEBP>
    $<$<BOOL:${BMP_FOUND}>:lockstep_stb>)
# Without liblzf, HDF5 looks for a plugin.
pkg_check_modules(HDF5_LZF QUIET IMPORTED_TARGET GLOBAL liblzf)
if(HDF5_LZF_FOUND)
  target_link_libraries(lockstep_data PRIVATE PkgConfig::HDF5_LZF)
  set_property(SOURCE hdf5/hdf5_filters.cpp APPEND PROPERTY COMPILE_DEFINITIONS LOCKSTEP_HDF5_LZF)
else()
  message(STATUS "liblzf not found: HDF5 files compressed with lzf will need a plugin (install liblzf-dev)")
endif()
