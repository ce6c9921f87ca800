<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>licraft</groupId>
  <artifactId>licraft</artifactId>
  <version>0.0.0</version>
  <name>licraft</name>
  <description>Check out floating licenses from a licraft pool and keep them renewed while an application runs</description>
  <licenses>
    <license><name>Apache-2.0</name><url>https://www.apache.org/licenses/LICENSE-2.0.txt</url></license>
    <license><name>ISC</name><url>https://spdx.org/licenses/ISC.html</url></license>
  </licenses>
  <dependencies>
    <dependency>
      <groupId>net.java.dev.jna</groupId>
      <artifactId>jna</artifactId>
      <version>5.13.0</version>
    </dependency>
  </dependencies>
</project>
