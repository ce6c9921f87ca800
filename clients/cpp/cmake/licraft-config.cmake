# Imported targets for find_package(licraft):
#
#   licraft::licraft   the static library, or the DLL on Windows
#   licraft::shared    the shared library
#
# SPDX-License-Identifier: Apache-2.0
# SPDX-FileCopyrightText: The licraft maintainers

if(TARGET licraft::licraft)
  return()
endif()

# LICRAFT_SYSTEM names a subdirectory of lib. Set it to override the detection.
set(_licraft_system "${LICRAFT_SYSTEM}")
if(NOT _licraft_system)
  set(_licraft_cpu "${CMAKE_SYSTEM_PROCESSOR}")
  if(APPLE AND CMAKE_OSX_ARCHITECTURES)
    set(_licraft_cpu "${CMAKE_OSX_ARCHITECTURES}")
  elseif(MSVC)
    # With Visual Studio, CMAKE_SYSTEM_PROCESSOR describes the build machine, and not the target.
    set(_licraft_cpu "${CMAKE_CXX_COMPILER_ARCHITECTURE_ID}")
    if(NOT _licraft_cpu)
      set(_licraft_cpu "${CMAKE_C_COMPILER_ARCHITECTURE_ID}")
    endif()
  endif()
  string(TOLOWER "${CMAKE_SYSTEM_NAME}-${_licraft_cpu}" _licraft_system)
  string(REPLACE "windows-" "win-" _licraft_system "${_licraft_system}")
  string(REPLACE "darwin-" "osx-" _licraft_system "${_licraft_system}")
  string(REGEX REPLACE "-(x86_64|amd64)$" "-x64" _licraft_system "${_licraft_system}")
  string(REGEX REPLACE "-aarch64$" "-arm64" _licraft_system "${_licraft_system}")
  if(WIN32 AND CMAKE_SIZEOF_VOID_P EQUAL 4)
    set(_licraft_system "win-x86")
  elseif(CMAKE_SIZEOF_VOID_P EQUAL 4)
    string(APPEND _licraft_system " (32-bit)")
  endif()
endif()

get_filename_component(_licraft_root "${CMAKE_CURRENT_LIST_DIR}/../../.." ABSOLUTE)
set(_licraft_lib "${_licraft_root}/lib/${_licraft_system}")
if(NOT IS_DIRECTORY "${_licraft_lib}")
  set(licraft_FOUND FALSE)
  set(licraft_NOT_FOUND_MESSAGE
    "This package has no library for ${_licraft_system}. Set LICRAFT_SYSTEM to a platform in ${_licraft_root}/lib, or compile licraft.c.")
  return()
endif()

if(WIN32)
  foreach(_licraft_target licraft::licraft licraft::shared)
    add_library(${_licraft_target} SHARED IMPORTED)
    set_target_properties(${_licraft_target} PROPERTIES
      IMPORTED_LOCATION "${_licraft_lib}/licraft.dll"
      IMPORTED_IMPLIB "${_licraft_lib}/licraft.lib")
  endforeach()
else()
  include(CMakeFindDependencyMacro)
  find_dependency(Threads)
  add_library(licraft::licraft STATIC IMPORTED)
  set_target_properties(licraft::licraft PROPERTIES
    IMPORTED_LOCATION "${_licraft_lib}/liblicraft.a"
    INTERFACE_LINK_LIBRARIES "Threads::Threads;${CMAKE_DL_LIBS}")
  add_library(licraft::shared SHARED IMPORTED)
  set_target_properties(licraft::shared PROPERTIES
    IMPORTED_LOCATION "${_licraft_lib}/liblicraft${CMAKE_SHARED_LIBRARY_SUFFIX}")
endif()
set_target_properties(licraft::licraft licraft::shared PROPERTIES
  INTERFACE_INCLUDE_DIRECTORIES "${_licraft_root}/include")
