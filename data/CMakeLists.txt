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
    bpe.cpp
    tokenizer.cpp
    table/schema.cpp
    known_samples.cpp
    table/cells.cpp
    table/encoder.cpp
    table/layout.cpp
    table/numbers.cpp
    table/plan.cpp
    table/rows.cpp
    table/survey.cpp
    assemble.cpp
    assemble_fields.cpp
    assemble_samples.cpp
    assemble_tokens.cpp
    augment.cpp
    bpe_pieces.cpp
    bytes_file.cpp
    cf_conventions.cpp
    cf_coordinates.cpp
    cf_packing.cpp
    file_kind.cpp
    numpy_header.cpp
    offset_file.cpp
    text_file.cpp
    text_reader.cpp
    text_writer.cpp
    token_file.cpp
    token_header.cpp
    codec/codec.cpp
    codec/exif.cpp
    hdf5_array.cpp
    hdf5_dataset.cpp
    hdf5_file.cpp
    hdf5_numbers.cpp
    hdf5_open.cpp
    check_labels.cpp
    class_labels.cpp
    globs.cpp
    hdf5_scales.cpp
    hdf5_texts.cpp
    hdf5_types.cpp
    image_labels.cpp
    image_listing.cpp
    image_report.cpp
    image_tree.cpp
    hdf5_walk.cpp
    import_images.cpp
    import_samples.cpp
    info.cpp
    info_reading.cpp
    labelled_images.cpp
    layout.cpp
    loader.cpp
    missing.cpp
    new_arrays.cpp
    new_pictures.cpp
    new_samples.cpp
    other_formats.cpp
    open_samples.cpp
    open_target.cpp
    read_inputs.cpp
    read_targets.cpp
    output_file.cpp
    resample.cpp
    row_reader.cpp
    row_writer.cpp
    same_meaning.cpp
    sampler.cpp
    scales.cpp
    stacked_tensor.cpp
    spread_inputs.cpp
    split.cpp
    split_folders.cpp
    split_names.cpp
    square_image.cpp
    split_place.cpp
    split_tensors.cpp
    statistics.cpp
    store_images.cpp
    stored_tensor.cpp
    tensor_names.cpp
    tools.cpp
    utf8.cpp
    whole_file.cpp
    writer.cpp
    tokenizer_json.cpp
    zip_archive.cpp
    name_words.cpp
    json_documents.cpp
    label_list.cpp
    image_depth.cpp
    numpy_array.cpp
    numpy_hdf5.cpp
    grid.cpp
    cf_grid.cpp
    grid_alignment.cpp
    set_alignment.cpp
    hdf5_gaps.cpp
    unwritten_data.cpp
  ALONE import_cifar.cpp import_hdf5.cpp import_idx.cpp import_table.cpp import_text.cpp import_tokens.cpp loader_settings.cpp noise.cpp weather.cpp
        hdf5_filters.cpp import_numpy.cpp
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
  set_property(SOURCE hdf5_filters.cpp APPEND PROPERTY COMPILE_DEFINITIONS LOCKSTEP_HDF5_LZF)
else()
  message(STATUS "liblzf not found: HDF5 files compressed with lzf will need a plugin (install liblzf-dev)")
endif()
