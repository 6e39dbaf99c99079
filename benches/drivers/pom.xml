<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of the drivers, for tests/harness/install.sh. Nothing is built. All use one ZooKeeper client. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ringkeeper</groupId>
  <artifactId>drivers</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <!-- Pulsar names these two, but Maven Central has everything. -->
  <repositories>
    <repository>
      <id>confluent</id><url>https://packages.confluent.io/maven/</url>
      <releases><enabled>false</enabled></releases><snapshots><enabled>false</enabled></snapshots>
    </repository>
    <repository>
      <id>maven.restlet.org</id><url>https://maven.restlet.talend.com</url>
      <releases><enabled>false</enabled></releases><snapshots><enabled>false</enabled></snapshots>
    </repository>
  </repositories>

  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.apache.pulsar</groupId><artifactId>pulsar</artifactId><version>4.0.6</version>
        <type>pom</type><scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <profiles>
    <profile>
      <id>drivers</id>
      <dependencies>
        <dependency>
          <groupId>org.slf4j</groupId><artifactId>slf4j-api</artifactId><version>2.0.17</version>
        </dependency>
        <dependency>
          <groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.17</version>
        </dependency>
        <dependency>
          <groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>3.9.6</version>
        </dependency>
        <dependency>
          <groupId>org.apache.zookeeper</groupId><artifactId>zookeeper-jute</artifactId><version>3.9.6</version>
        </dependency>
        <dependency>
          <groupId>org.apache.curator</groupId><artifactId>curator-recipes</artifactId><version>5.9.0</version>
        </dependency>
        <dependency>
          <groupId>org.apache.bookkeeper</groupId><artifactId>bookkeeper-server</artifactId><version>4.17.2</version>
        </dependency>
        <dependency>
          <groupId>org.apache.pulsar</groupId><artifactId>pulsar-metadata</artifactId><version>4.0.6</version>
          <exclusions>
            <exclusion><groupId>org.apache.pulsar</groupId><artifactId>jetcd-core-shaded</artifactId></exclusion>
          </exclusions>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
